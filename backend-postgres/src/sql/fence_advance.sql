-- Accepts a token that is not below the highest one seen, and remembers it. One statement.
--
-- $1 name  $2 token
-- Returns: one row if it was accepted.
INSERT INTO leasehold.fence AS f (name, highest)
SELECT $1, $2 WHERE NOT EXISTS (SELECT FROM leasehold.meta AS m WHERE m.key = 'schema' AND m.value > 1)
   AND {limit_idle}
    ON CONFLICT (name) DO UPDATE SET highest = excluded.highest
 WHERE excluded.highest >= f.highest
RETURNING f.highest
