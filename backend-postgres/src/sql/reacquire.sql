-- Grants a name that was released, with a plain update: the server sets it up in half the time of `acquire.sql`.
-- Sent for names that this client released just now. Arguments as there.
--
-- Returns no row, and writes nothing, in every other case: the name is taken or was last granted in advisory mode, a floor
-- applies, the epoch is used up, the request is late, or the row may be locked (xmax). `acquire.sql` decides then.
UPDATE leasehold.leases AS l
   SET owner = $2, info = $5, waited = false,
       token = GREATEST(l.token + 1, (l.token & ~4503599627370495) | (date_part('epoch', now()) * 1000000)::bigint),
       token_at = now(), acquired_at = now(), expires_at = clock_timestamp() + $3 * interval '1 microsecond'
 WHERE l.name = $1 AND l.format = 1 AND l.expires_at = 'epoch' AND l.xmax = '0' AND l.queue IS NULL
   AND l.token & 4503599627370495 <> 4503599627370495 AND l.token >= $4
   AND l.token >= (SELECT m.value FROM leasehold.meta AS m WHERE m.key = 'floor' AND m.value >= 0)
   AND l.token >= coalesce((SELECT CASE WHEN a.is_taken THEN 9223372036854775807 ELSE a.token END FROM ({advisory}) AS a), 0)
   AND date_part('epoch', clock_timestamp()) * 1000000 <= LEAST($6, 4503599627370495)
RETURNING l.token AS granted, (date_part('epoch', clock_timestamp()) * 1000000)::bigint AS server_us,
          {has_no_permits} AS has_no_permits
