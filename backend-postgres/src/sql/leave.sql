-- Removes a waiter from the queue. If the name is free, the other waiters are notified.
--
-- $1 name  $2 owner  $3 channel
UPDATE leasehold.leases AS l
   SET queue = nullif(ARRAY(SELECT e FROM unnest(l.queue) AS e WHERE right(e, 8) <> {ticket}), '{}')
  FROM {gate}
 WHERE l.name = $1 AND l.format = 1 AND l.queue IS NOT NULL
RETURNING CASE WHEN l.expires_at <= clock_timestamp() AND l.queue IS NOT NULL THEN pg_notify($3, $1) END AS told,
          set_config('synchronous_commit', 'off', true) AS unflushed
