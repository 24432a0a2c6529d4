-- Passes an unexpired grant to another owner, with its token, and notifies as `release.sql` does. The expiry is checked
-- after the row is locked, because the lock may have been waited for.
--
-- $1 name  $2 old owner  $3 new owner  $4 store ttl, µs  $5 holder info  $6 channel
-- Returns a row if the new owner holds the name.
WITH locked AS MATERIALIZED (
    SELECT l.expires_at
      FROM leasehold.leases AS l
     WHERE l.name = $1 AND l.format = 1 AND l.owner IN ($2, $3)
       FOR NO KEY UPDATE
)
UPDATE leasehold.leases AS l
   SET owner = $3, info = $5, expires_at = clock_timestamp() + $4 * interval '1 microsecond'
  FROM locked AS k
 WHERE l.name = $1 AND k.expires_at > clock_timestamp()
RETURNING l.token,
          CASE WHEN l.queue IS NOT NULL THEN pg_notify($6, right(l.queue[1], 8) || chr(10) || $1) END AS first,
          CASE WHEN l.waited OR l.queue IS NOT NULL THEN pg_notify($6, $1) END AS told
