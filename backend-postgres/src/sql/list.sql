-- Names that are taken in either mode and start with a prefix, in byte order. A row of another layout is listed too, so
-- that the caller notices it.
--
-- $1 prefix  $2 what no name with the prefix sorts behind  $3 only after this name, or ''  $4 at most so many
SELECT DISTINCT ON (l.name)
       (SELECT m.value FROM leasehold.meta AS m WHERE m.key = 'floor' AND m.value >= 0) AS floor,
       true AS present,
       l.expires_at > clock_timestamp() AS live,
       {row l},
       (SELECT count(*) FROM unnest(l.queue) AS e WHERE {is_live e}) AS waiting,
       l.revoked_owner, l.revoked_by, l.revoked_reason
  FROM ((SELECT {columns l}, false AS is_elsewhere
           FROM leasehold.leases AS l
          WHERE l.name >= $1 AND l.name <= $2 AND starts_with(l.name, $1) AND l.name > $3
            AND (l.expires_at > clock_timestamp() OR l.format <> 1)
          ORDER BY l.name LIMIT $4)
         UNION ALL
        (SELECT {columns l}, true
           FROM {other_table} AS l
          WHERE l.name >= $1 AND l.name <= $2 AND starts_with(l.name, $1) AND l.name > $3
            AND (l.expires_at > clock_timestamp() OR l.format <> 1)
          ORDER BY l.name LIMIT $4)) AS l
 ORDER BY l.name, l.is_elsewhere
 LIMIT $4
