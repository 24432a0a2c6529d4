-- The settings that matter to leases; everybody may read them. Of others' sessions a role without rights sees the number.
SELECT (SELECT count(*) FROM pg_stat_replication JOIN pg_stat_activity AS a USING (pid)
         WHERE a.datid IS NULL AND a.application_name NOT IN ('pg_basebackup', 'pg_receivewal')) AS standbys,
       (SELECT count(*) FROM pg_stat_activity WHERE datid IS NOT NULL) AS sessions,
       current_setting('max_connections')::bigint AS sessions_max,
       (extract(epoch FROM clock_timestamp()) * 1000000)::bigint AS server_us
