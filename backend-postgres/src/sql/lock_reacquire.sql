-- As `reacquire.sql`, with the session-level lock. Arguments as in `lock_acquire.sql`. It renews the claim of the name's last
-- grant, which any grant in rows since then has replaced.
--
-- Where no row is returned, this session may have the lock all the same: a row changed after it was read.
WITH {in_order}, claimed AS (
    UPDATE leasehold.leases AS l
       SET token = GREATEST(l.token + 1, (l.token & ~4503599627370495) | (date_part('epoch', now()) * 1000000)::bigint),
           token_at = now()
     WHERE l.name = $1 AND l.expires_at = {claim_mark} AND l.token = (
           SELECT o.token
             FROM leasehold.locks AS o
            WHERE o.name = $1
              -- Only CASE fixes the order: no other name's lock is tried.
              AND CASE WHEN o.name = $1 AND o.format = 1 AND o.expires_at = 'epoch' AND o.xmax = '0' AND o.queue IS NULL
                        AND o.token & 4503599627370495 <> 4503599627370495 AND o.token >= $4
                        AND o.token >= (SELECT m.value FROM leasehold.meta AS m WHERE m.key = 'floor' AND m.value >= 0)
                        AND date_part('epoch', clock_timestamp()) * 1000000 <= LEAST($6, 4503599627370495)
                        -- Before the lock, so that a client that hangs here is cut off too.
                       THEN CASE WHEN set_config('idle_session_timeout', $7, false) IS NOT NULL
                                 THEN pg_try_advisory_lock(o.tableoid::int, o.id) END END)
 RETURNING l.token, {has_no_permits} AS has_no_permits
)
UPDATE leasehold.locks AS l
   SET owner = $2, pid = pg_backend_pid(), info = $5, waited = false, token = c.token,
       token_at = now(), acquired_at = now(), expires_at = clock_timestamp() + $3 * interval '1 microsecond'
  FROM claimed AS c
 WHERE l.name = $1 AND l.expires_at = 'epoch' AND l.queue IS NULL AND l.token < c.token
   AND date_part('epoch', clock_timestamp()) * 1000000 <= $6
RETURNING l.token AS granted, c.has_no_permits, true AS locked,
          (date_part('epoch', clock_timestamp()) * 1000000)::bigint AS server_us
