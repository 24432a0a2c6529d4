-- What the server is; asked once on every connection.
SELECT current_setting('server_version_num')::int AS version,
       pg_is_in_recovery() AS in_recovery,
       current_setting('transaction_read_only') = 'on' AS read_only,
       current_setting('server_encoding') AS encoding,
       coalesce(current_setting('leasehold.session', true), '') AS session,
       pg_backend_pid() AS pid,
       (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint AS started_us,
       (extract(epoch FROM clock_timestamp()) * 1000000)::bigint AS server_us
