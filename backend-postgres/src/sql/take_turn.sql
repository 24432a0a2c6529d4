-- `reacquire.sql` for the first waiter of a released name: the grant also removes its queue entry.
-- Sent after a notification. Arguments, and the cases that return no row, as there.
UPDATE leasehold.leases AS l
   SET owner = $2, info = $5, waited = l.queue[2] IS NOT NULL, queue = nullif(l.queue[2:], '{}'),
       token = GREATEST(l.token + 1, (l.token & ~4503599627370495) | (date_part('epoch', now()) * 1000000)::bigint),
       token_at = now(), acquired_at = now(), expires_at = clock_timestamp() + $3 * interval '1 microsecond'
 WHERE l.name = $1 AND l.format = 1 AND l.expires_at = 'epoch' AND l.xmax = '0' AND right(l.queue[1], 8) = {ticket}
   AND l.token & 4503599627370495 <> 4503599627370495 AND l.token >= $4
   AND l.token >= (SELECT m.value FROM leasehold.meta AS m WHERE m.key = 'floor' AND m.value >= 0)
   AND date_part('epoch', clock_timestamp()) * 1000000 <= LEAST($6, 4503599627370495)
RETURNING l.token AS granted, (date_part('epoch', clock_timestamp()) * 1000000)::bigint AS server_us
