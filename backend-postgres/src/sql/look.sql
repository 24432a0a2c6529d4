-- Names as they stand, in their order. A name that only the other mode has taken is shown with that mode's row.
--
-- $1 names
SELECT (SELECT m.value FROM leasehold.meta AS m WHERE m.key = 'floor' AND m.value >= 0) AS floor,
       {seen l},
       l.waited, l.is_elsewhere,
       (SELECT count(*) FROM unnest(l.queue) AS e WHERE {is_live e}) AS waiting,
       l.revoked_owner, l.revoked_by, l.revoked_reason
  FROM unnest($1::text[]) WITH ORDINALITY AS w (name, nr)
  LEFT JOIN LATERAL (
       SELECT {columns l}, l.waited, false AS is_elsewhere,
              CASE WHEN l.expires_at > clock_timestamp() THEN 1 ELSE 3 END AS rank
         FROM leasehold.leases AS l WHERE l.name = w.name
        UNION ALL
       SELECT {columns l}, false, true, 2
         FROM {other_table} AS l WHERE l.name = w.name AND (l.expires_at > clock_timestamp() OR l.format <> 1)
        ORDER BY rank LIMIT 1) AS l ON true
 ORDER BY w.nr
