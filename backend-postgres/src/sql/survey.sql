-- Which server this is, and what it can lose. It follows survey_facts.sql in one message.
SELECT (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint AS started_us,
       (extract(epoch FROM clock_timestamp()) * 1000000)::bigint AS server_us,
       current_setting('fsync') = 'on' AS fsync,
       current_setting('synchronous_commit') AS synchronous_commit,
       current_setting('synchronous_standby_names') AS standby_names,
       coalesce(current_setting('leasehold_found.system', true), '') AS system,
       nullif(current_setting('leasehold_found.timeline', true), '') AS timeline,
       nullif(current_setting('leasehold_found.replayed', true), '')::boolean AS replayed,
       nullif(current_setting('leasehold_found.primary_us', true), '')::bigint AS primary_us,
       coalesce(nullif(current_setting('leasehold_found.standbys', true), ''), '{}')::text[] AS standbys,
       coalesce(nullif(current_setting('leasehold_found.receivers', true), ''), '{}')::text[] AS receivers,
       coalesce(nullif(current_setting('leasehold_found.absent', true), ''), '0')::bigint AS absent,
       decode(substr(nullif(current_setting('leasehold_found.note', true), ''), 2), 'hex') AS note
