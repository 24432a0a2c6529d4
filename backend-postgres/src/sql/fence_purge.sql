-- Deletes all values under a name if its mark stands at the token. It follows fence_advance.sql in one transaction, as a
-- statement of its own: so it sees the values of a writer that the mark had to wait for.
--
-- $1 name  $2 token
DELETE FROM leasehold.fence_values AS v
 WHERE v.name = $1
   AND EXISTS (SELECT FROM leasehold.fence AS f WHERE f.name = $1 AND f.highest = $2)
   AND NOT EXISTS (SELECT FROM leasehold.meta AS m WHERE m.key = 'schema' AND m.value > 1)
