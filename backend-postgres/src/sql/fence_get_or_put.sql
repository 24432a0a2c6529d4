-- Reads a fenced value. If its name is free and has no mark, writes it under the name's next token.
--
-- $1 name  $2 key  $3 value  $4 names that get a free row with the value, as from create_rows.sql
-- Returns: the value and its token, or no row. 4503599627370495 is the largest native part of a token.
WITH free AS (
    INSERT INTO leasehold.leases AS l (name, token, token_at, expires_at, acquired_at)
    SELECT $1, ((h.high >> 52) << 52) | GREATEST((h.high & 4503599627370495) + 1, h.clock),
           statement_timestamp(), 'epoch', statement_timestamp()
      FROM leasehold.meta AS m
      LEFT JOIN leasehold.leases AS s ON s.name = $1
     CROSS JOIN LATERAL (
           SELECT GREATEST(m.value, s.token) AS high,
                  CASE WHEN {now_us} BETWEEN 0 AND 4503599627000000 THEN {now_us} ELSE 0 END AS clock) AS h
     WHERE m.key = 'floor' AND m.value >= 0 AND h.high & 4503599627370495 <> 4503599627370495
       AND NOT EXISTS (SELECT FROM leasehold.fence AS f WHERE f.name = $1)
       AND NOT EXISTS (SELECT FROM leasehold.meta AS n WHERE n.key = 'schema' AND n.value > 1)
       AND NOT EXISTS (SELECT FROM ({advisory}) AS a WHERE a.is_taken)
        ON CONFLICT (name) DO UPDATE SET owner = NULL, token = excluded.token, token_at = excluded.token_at
     WHERE l.format = 1 AND l.expires_at <= clock_timestamp() AND l.token < excluded.token AND {is_unclaimed l}
    RETURNING l.token
), mark AS (
    INSERT INTO leasehold.fence AS f (name, highest)
    SELECT $1, token FROM free
        ON CONFLICT (name) DO NOTHING
    RETURNING f.highest
), prepared AS (
    INSERT INTO leasehold.leases (name, token, token_at, expires_at, acquired_at)
    SELECT n, 1, statement_timestamp(), 'epoch', statement_timestamp() FROM mark, unnest($4::text[]) AS n WHERE n <> $1
        ON CONFLICT (name) DO NOTHING
), stored AS (
    INSERT INTO leasehold.fence_values AS v (name, key, value, token)
    SELECT $1, $2, $3, highest FROM mark
        ON CONFLICT (name, key) DO NOTHING
    RETURNING v.value, v.token
)
SELECT value, token FROM stored
 UNION ALL
SELECT v.value, v.token FROM leasehold.fence_values AS v WHERE v.name = $1 AND v.key = $2
