-- Renews a batch. One statement; a grant that has run out is not extended, and a name that changed hands is not
-- touched. Rows that somebody else has locked are skipped: their renewals are neither done nor refused. The statement
-- `renew_waiting` waits for the lock instead.
--
-- $1 names  $2 owners  $3 store ttls, µs  $4 token floors, or 0  $5 how long `renew_waiting` waits, ms
--
-- Returns one row for each renewal, in their order, with the row as it was before. A token beyond the epoch's last is
-- NULL (23502).
WITH wanted AS (
    SELECT *
      FROM unnest($1::text[], $2::bytea[], $3::bigint[], $4::bigint[])
           WITH ORDINALITY AS w (name, owner, ttl_us, floor, nr)
     WHERE set_config('lock_timeout', $5, true) <> '' -- waiting
), locked AS (
    -- With all that the update needs: nobody knows how long a batch is, and joined again each of its rows would be
    -- compared with each other.
    SELECT l.name, l.owner, w.ttl_us, w.floor, w.nr
      FROM wanted AS w
      JOIN leasehold.leases AS l ON l.name = w.name AND l.owner = w.owner
     WHERE l.format = 1 AND l.expires_at > clock_timestamp()
       FOR NO KEY UPDATE OF l
      SKIP LOCKED -- skipping
), renewed AS (
    UPDATE leasehold.leases AS l
       SET expires_at = clock_timestamp() + k.ttl_us * interval '1 microsecond',
           token      = CASE WHEN k.floor < l.token THEN l.token
                             WHEN k.floor & 4503599627370495 = 4503599627370495 THEN NULL
                             ELSE ((k.floor >> 52) << 52)
                                | GREATEST((k.floor & 4503599627370495) + 1,
                                           CASE WHEN extract(epoch FROM clock_timestamp()) BETWEEN 0 AND 4503599627
                                                THEN (extract(epoch FROM clock_timestamp()) * 1000000)::bigint
                                                ELSE 0 END) END,
           token_at   = CASE WHEN k.floor < l.token THEN l.token_at ELSE clock_timestamp() END
      FROM locked AS k
     WHERE l.name = k.name AND l.owner = k.owner AND l.format = 1 AND l.expires_at > clock_timestamp()
 RETURNING k.nr
)
SELECT w.nr IN (SELECT r.nr FROM renewed AS r) AS renewed,
       {holder_columns}
  FROM wanted AS w
  LEFT JOIN leasehold.leases AS l ON l.name = w.name
 ORDER BY w.nr
