-- As `reacquire.sql`, with the session-level lock. Arguments as in `lock_acquire.sql`.
--
-- Where no row is returned, this session may have the lock all the same: the row changed after it was read.
UPDATE leasehold.locks AS l
   SET owner = $2, pid = pg_backend_pid(), info = $5, waited = false,
       token = GREATEST(l.token + 1, (l.token & ~4503599627370495) | (date_part('epoch', now()) * 1000000)::bigint),
       token_at = now(), acquired_at = now(), expires_at = clock_timestamp() + $3 * interval '1 microsecond'
 WHERE l.name = $1
   -- Only CASE fixes the order: no other name's lock is tried.
   AND CASE WHEN l.name = $1 AND l.format = 1 AND l.expires_at = 'epoch' AND l.xmax = '0' AND l.queue IS NULL
             AND l.token & 4503599627370495 <> 4503599627370495 AND l.token >= $4
             AND l.token >= (SELECT m.value FROM leasehold.meta AS m WHERE m.key = 'floor' AND m.value >= 0)
             AND date_part('epoch', clock_timestamp()) * 1000000 <= LEAST($6, 4503599627370495)
             -- Before the lock, so that a client that hangs here is cut off too.
            THEN CASE WHEN set_config('idle_session_timeout', $7, false) IS NOT NULL
                      THEN pg_try_advisory_lock(l.tableoid::int, l.id) END END
RETURNING l.token AS granted, true AS locked, (date_part('epoch', clock_timestamp()) * 1000000)::bigint AS server_us
