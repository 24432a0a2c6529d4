-- Advances the mark and writes a value, in one statement: nothing is written under a stale token.
--
-- $1 name  $2 token  $3 key  $4 value
-- Returns: one row if the token was accepted.
WITH mark AS (
    INSERT INTO leasehold.fence AS f (name, highest)
    SELECT $1, $2 WHERE NOT EXISTS (SELECT FROM leasehold.meta AS m WHERE m.key = 'schema' AND m.value > 1)
       AND {limit_idle}
        ON CONFLICT (name) DO UPDATE SET highest = excluded.highest
     WHERE excluded.highest >= f.highest
    RETURNING f.highest
)
INSERT INTO leasehold.fence_values AS v (name, key, value, token)
SELECT $1, $3, $4, $2 FROM mark
    ON CONFLICT (name, key) DO UPDATE SET value = excluded.value, token = excluded.token
RETURNING v.token
