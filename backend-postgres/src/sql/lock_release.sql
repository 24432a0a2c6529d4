-- Ends the grant that this session holds, as `release.sql` does, and gives up its lock. Whoever is quicker than the commit
-- finds the row locked, and waits for it.
--
-- $1 name  $2 owner  $3 how long the name stays taken, µs, or 0  $4 channel
-- Returns a row where a grant was ended. Where none was, the lock is as it was.
UPDATE leasehold.locks AS l
   SET owner = NULL, pid = NULL, info = '',
       expires_at = CASE WHEN $3 = 0 THEN 'epoch'
                         ELSE clock_timestamp() + $3 * interval '1 microsecond' END
 WHERE l.name = $1 AND l.owner = $2 AND l.format = 1
RETURNING CASE WHEN l.queue IS NOT NULL THEN pg_notify($4, right(l.queue[1], 8) || chr(10) || $1) END AS first,
          CASE WHEN l.waited OR l.queue IS NOT NULL THEN pg_notify($4, $1) END AS told,
          CASE WHEN $3 = 0 THEN set_config('synchronous_commit', 'off', true) END AS unflushed,
          pg_advisory_unlock_all()::text AS unlocked,
          set_config('idle_session_timeout', '0', false) AS cut_off
