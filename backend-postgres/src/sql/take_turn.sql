-- `reacquire.sql` for the first waiter of a released name: the grant also removes its queue entry.
-- Sent after a notification or a bell. Arguments, and the cases that return no row, as there, but it waits for a locked row before
-- it reads the clock: the last holder often rejoins at this moment. A next entry that blocks on a bell needs no notification.
UPDATE leasehold.leases AS l
   SET owner = $2, info = $5, waited = coalesce(substr(l.queue[2], 14, 1) <> '!', false), queue = nullif(l.queue[2:], '{}'),
       token = GREATEST(l.token + 1, (l.token & ~4503599627370495) | (date_part('epoch', now()) * 1000000)::bigint),
       token_at = now(), acquired_at = now(), expires_at = clock_timestamp() + $3 * interval '1 microsecond'
 WHERE l.name = $1 AND l.format = 1 AND l.expires_at = 'epoch' AND right(l.queue[1], 8) = {ticket}
   AND l.token & 4503599627370495 <> 4503599627370495 AND l.token >= $4
   AND l.token >= (SELECT m.value FROM leasehold.meta AS m WHERE m.key = 'floor' AND m.value >= 0)
   AND l.token >= coalesce((SELECT CASE WHEN a.is_taken THEN 9223372036854775807 ELSE a.token END FROM ({advisory}) AS a), 0)
   AND CASE WHEN l.xmax = '0' OR (SELECT true FROM leasehold.leases AS k WHERE k.name = $1 FOR NO KEY UPDATE)
            THEN date_part('epoch', clock_timestamp()) * 1000000 <= LEAST($6, 4503599627370495) END
RETURNING l.token AS granted, (date_part('epoch', clock_timestamp()) * 1000000)::bigint AS server_us,
          {has_no_permits} AS has_no_permits
