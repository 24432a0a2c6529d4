-- Ends server processes of this client that still run a write although their connections are closed. One that waits
-- for a row lock would wait for the standby next.
--
-- $1 pids  $2 the server's time when each logged in, µs  $3 when each one's server had started, µs
-- $4 whether the connections were direct: a pooler may have given a process to another client
-- The times exclude a later process with the same pid, and a process of another server.
SELECT pg_terminate_backend(a.pid)
  FROM unnest($1::int[], $2::bigint[], $3::bigint[]) AS w (pid, login_us, started_us)
  JOIN pg_stat_activity AS a ON a.pid = w.pid
 WHERE (a.wait_event = 'SyncRep' OR ($4::boolean AND a.state <> 'idle')) AND a.usename = session_user
   AND extract(epoch FROM a.backend_start) * 1000000 <= w.login_us
   AND (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint = w.started_us
