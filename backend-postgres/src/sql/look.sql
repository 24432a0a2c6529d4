-- Names as they stand, in their order.
--
-- $1 names
SELECT (SELECT m.value FROM leasehold.meta AS m WHERE m.key = 'floor' AND m.value >= 0) AS floor,
       {seen l},
       l.waited,
       (SELECT count(*) FROM unnest(l.queue) AS e WHERE {is_live e}) AS waiting,
       l.revoked_owner, l.revoked_by, l.revoked_reason
  FROM unnest($1::text[]) WITH ORDINALITY AS w (name, nr)
  LEFT JOIN leasehold.leases AS l ON l.name = w.name
 ORDER BY w.nr
