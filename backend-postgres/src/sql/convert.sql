-- Passes an unexpired grant to a reader, with its token, and notifies as `release.sql` does. The expiry is checked
-- after the row is locked, because the lock may have been waited for. The reference to `k` has the new one computed then too.
--
-- $1 name  $2 old owner  $3 the readers' common owner  $4 store ttl, µs  $5 holder info  $6 channel
-- $7 the reader's owner
-- Returns a row if the new owner holds the name.
WITH locked AS MATERIALIZED (
    SELECT l.expires_at
      FROM leasehold.leases AS l
     WHERE l.name = $1 AND l.format = 1 AND l.owner IN ($2, $3)
       FOR NO KEY UPDATE
)
UPDATE leasehold.leases AS l
   SET (owner, info, expires_at) = (
       SELECT $3, {group_info}jsonb_build_object(encode($7, 'hex'), jsonb_build_array(n.us + $4, n.us, $5::text)))::text,
              timestamptz 'epoch' + (n.us + $4) * interval '1 microsecond'
         FROM (SELECT {now_us} AS us WHERE k.expires_at IS NOT NULL) AS n)
  FROM locked AS k
 WHERE l.name = $1 AND k.expires_at > clock_timestamp()
RETURNING l.token,
          CASE WHEN l.queue IS NOT NULL THEN pg_notify($6, {next l} || chr(10) || $1) END AS first,
          CASE WHEN l.waited OR l.queue IS NOT NULL THEN pg_notify($6, $1) END AS told
