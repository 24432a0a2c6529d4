-- As `reacquire.sql`, with the session-level lock. Arguments as in `lock_acquire.sql`. It renews the claim of the name's last
-- grant, which any grant in rows since then has replaced.
--
-- Where no row is returned, this session may have the lock all the same: a row changed after it was read.
WITH {in_order}, claimed AS (
    UPDATE leasehold.leases AS r
       SET token = GREATEST(r.token + 1, (r.token & ~4503599627370495) | (date_part('epoch', now()) * 1000000)::bigint),
           token_at = now()
     WHERE r.name = $1 AND r.expires_at = {claim_mark} AND r.token = (
           SELECT l.token
             FROM leasehold.locks AS l
            WHERE l.name = $1
              -- Only CASE fixes the order: no other name's lock is tried.
              AND CASE WHEN l.name = $1 AND l.format = 1 AND l.expires_at = 'epoch' AND l.xmax = '0' AND l.queue IS NULL
                        AND l.token & 4503599627370495 <> 4503599627370495 AND l.token >= $4
                        AND l.token >= (SELECT m.value FROM leasehold.meta AS m WHERE m.key = 'floor' AND m.value >= 0)
                        AND date_part('epoch', clock_timestamp()) * 1000000 <= LEAST($6, 4503599627370495)
                        -- Before the lock, so that a client that hangs here is cut off too.
                       THEN CASE WHEN set_config('idle_session_timeout', $7, false) IS NOT NULL
                                 THEN pg_try_advisory_lock(l.tableoid::int, l.id) END END)
 RETURNING r.token
)
UPDATE leasehold.locks AS l
   SET owner = $2, pid = pg_backend_pid(), info = $5, waited = false, token = c.token,
       token_at = now(), acquired_at = now(), expires_at = clock_timestamp() + $3 * interval '1 microsecond'
  FROM claimed AS c
 WHERE l.name = $1 AND l.expires_at = 'epoch' AND l.queue IS NULL AND l.token < c.token
   AND date_part('epoch', clock_timestamp()) * 1000000 <= $6
RETURNING l.token AS granted, true AS locked, (date_part('epoch', clock_timestamp()) * 1000000)::bigint AS server_us
