-- Ends the grant of one owner, and tells those who wait, if there are any. One statement; whoever holds the name
-- instead is not touched.
--
-- $1 name  $2 owner  $3 how long the name stays taken, µs, or 0  $4 channel
-- The first waiter is notified by its ticket. The plain notification that follows is for clients without a queue.
-- The row stays: its token is the next one's floor. Not '-infinity', which no time can be subtracted from.
--
-- A release that frees the name does not wait for the disk, or for a standby. The next grant does, and the log is written
-- in order. If a crash forgets the release, the name stays taken until the grant expires.
--
-- Returns a row where a grant was ended.
UPDATE leasehold.leases AS l
   SET owner = NULL, info = '',
       expires_at = CASE WHEN $3 = 0 THEN 'epoch'
                         ELSE clock_timestamp() + $3 * interval '1 microsecond' END
 WHERE l.name = $1 AND l.owner = $2 AND l.format = 1
RETURNING CASE WHEN l.queue IS NOT NULL THEN pg_notify($4, right(l.queue[1], 8) || chr(10) || $1) END AS first,
          CASE WHEN l.waited OR l.queue IS NOT NULL THEN pg_notify($4, $1) END AS told,
          CASE WHEN $3 = 0 THEN set_config('synchronous_commit', 'off', true) END AS unflushed
