-- Deletes a name's mark if it equals the token, and then its values, in one transaction. As a statement of its own, the
-- second sees the values of a writer that the first had to wait for.
--
-- $1 name  $2 token
-- Returns: one row if the mark was deleted.
DELETE FROM leasehold.fence AS f
 WHERE f.name = $1 AND f.highest = $2
   AND NOT EXISTS (SELECT FROM leasehold.meta AS m WHERE m.key = 'schema' AND m.value > 1)
RETURNING f.highest;

DELETE FROM leasehold.fence_values AS v
 WHERE v.name = $1
   AND NOT EXISTS (SELECT FROM leasehold.fence AS f WHERE f.name = $1)
   -- If there never was a mark to delete, this transaction has written nothing and has no ID.
   AND pg_current_xact_id_if_assigned() IS NOT NULL
