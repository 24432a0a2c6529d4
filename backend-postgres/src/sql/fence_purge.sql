-- Advances the mark and deletes all values under the name.
--
-- $1 name  $2 token
-- Returns: one row if the token was accepted.
WITH mark AS (
    INSERT INTO leasehold.fence AS f (name, highest)
    SELECT $1, $2 WHERE NOT EXISTS (SELECT FROM leasehold.meta AS m WHERE m.key = 'schema' AND m.value > 1)
        ON CONFLICT (name) DO UPDATE SET highest = excluded.highest
     WHERE excluded.highest >= f.highest
    RETURNING f.highest
), purged AS (
    DELETE FROM leasehold.fence_values AS v
     USING mark
     WHERE v.name = $1
)
SELECT m.highest FROM mark AS m
