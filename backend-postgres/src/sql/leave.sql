-- Removes a waiter from the queue. Those whose turn it may be now are notified, as in `release.sql`.
--
-- $1 name  $2 owner  $3 channel
UPDATE leasehold.leases AS l
   SET queue = {other_entries l}
  FROM {gate}
 WHERE l.name = $1 AND l.format = 1 AND l.queue IS NOT NULL
RETURNING CASE WHEN l.queue IS NOT NULL AND (l.expires_at <= clock_timestamp() OR ({is_group l} AND substr(l.queue[1], 14, 1) = 'r'))
               THEN concat(pg_notify($3, {next l} || chr(10) || $1), pg_notify($3, $1)) END AS told,
          set_config('synchronous_commit', 'off', true) AS unflushed
