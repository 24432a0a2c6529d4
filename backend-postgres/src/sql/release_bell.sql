-- `release.sql` on the session that has the owner's bell. The bell becomes a lock of the transaction, so the successor wakes
-- after the commit. Nobody is notified if the first entry blocks, and no other waiter or watcher has marked the row.
UPDATE leasehold.leases AS l
   SET owner = NULL, info = '',
       expires_at = CASE WHEN $3 = 0 THEN 'epoch' ELSE clock_timestamp() + $3 * interval '1 microsecond' END
 WHERE l.name = $1 AND l.owner = $2 AND l.format = 1
RETURNING CASE WHEN l.waited OR substr(l.queue[1], 14, 1) <> '!'
               THEN concat(CASE WHEN l.queue IS NOT NULL THEN pg_notify($4, {next l} || chr(10) || $1) END, pg_notify($4, $1))
          END AS told,
          CASE WHEN pg_try_advisory_xact_lock({bells}, ('x' || {ticket})::bit(32)::int)
               THEN pg_advisory_unlock_all()::text = '' ELSE false END AS has_rung,
          CASE WHEN $3 = 0 THEN set_config('synchronous_commit', 'off', true) END AS unflushed
