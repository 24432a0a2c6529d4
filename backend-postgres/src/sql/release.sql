-- Ends the grant of one owner, and tells those who wait, if there are any. One statement; whoever holds the name
-- instead is not touched.
--
-- $1 name  $2 owner  $3 how long the name stays taken, µs, or 0  $4 channel
-- The first waiter, or run of readers, is notified by ticket. The plain notification that follows is for those without an entry.
-- `release_permit` also notifies the semaphore's queue $5. It locks that row, so a waiter that joins is seen or sees the release.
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
RETURNING CASE WHEN l.queue IS NOT NULL THEN pg_notify($4, {next l} || chr(10) || $1) END AS first,
          CASE WHEN l.waited OR l.queue IS NOT NULL THEN pg_notify($4, $1) END AS told,
          (SELECT CASE WHEN s.queue IS NOT NULL THEN concat(pg_notify($4, {next s} || chr(10) || $5), pg_notify($4, $5)) END -- permit
             FROM (SELECT q.queue FROM leasehold.leases AS q WHERE q.name = $5 FOR NO KEY UPDATE) AS s) AS passed, -- permit
          CASE WHEN $3 = 0 THEN set_config('synchronous_commit', 'off', true) END AS unflushed
