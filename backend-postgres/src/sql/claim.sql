-- The part of an advisory grant that excludes grants in rows. It locks the name's row in `leases`, refuses if that is taken,
-- and writes the new token and a mark into it. The row stays free. A grant in rows whose snapshot missed this one finds the
-- mark with a token that it has not seen.
--
-- It follows `wanted`, which has one row if the advisory lock was given: `high`, the largest token that was seen.
{in_order}, claimed AS (
    INSERT INTO leasehold.leases AS l (name, token, token_at, expires_at, acquired_at)
    SELECT $1,
           CASE WHEN h.high & 4503599627370495 <> 4503599627370495 THEN GREATEST(h.high + 1, (h.high & ~4503599627370495)
               | CASE WHEN date_part('epoch', statement_timestamp()) BETWEEN 0 AND 4503599627
                      THEN (date_part('epoch', statement_timestamp()) * 1000000)::bigint ELSE 0 END) END,
           statement_timestamp(), {claim_mark}, statement_timestamp()
      FROM wanted AS h
        ON CONFLICT (name) DO UPDATE
       SET owner = NULL, info = '', token_at = clock_timestamp(), expires_at = excluded.expires_at,
           token = CASE WHEN l.token < excluded.token THEN excluded.token
                        WHEN l.token & 4503599627370495 <> 4503599627370495 THEN l.token + 1 END
     WHERE l.format = 1 AND l.expires_at <= clock_timestamp()
 RETURNING l.token, {has_no_permits} AS has_no_permits
)
