-- Removes a live reader from a group that has another one. The row then ends with the last of the others.
--
-- ?1 name  ?2 the reader's owner  ?3 clock id  ?4 JSON path of a reader's end on this clock  ?5 now, µs of the boot clock
-- Changes one row if the reader has left. A list with a kept place is left alone, because that entry is no holder.
UPDATE leasehold_leases AS l
   SET readers = json_remove(l.readers, r.own), seq = l.seq + 1, expires_us = min(l.expires_us, r.last_us),
       ttl_us = max(0, min(l.ttl_us, r.last_us - ?5))
  FROM (SELECT max(iif(is_own AND end_us > ?5, fullkey, NULL)) AS own, max(iif(is_own, 0, end_us)) AS last_us,
               min(typeof(end_us) = 'integer') AS is_dated
          FROM (SELECT fullkey, value ->> 'owner' = ?2 AS is_own, value ->> ?4 AS end_us
                  FROM json_each((SELECT readers FROM leasehold_leases
                                   WHERE name = ?1 AND iif(json_valid(readers), readers ->> 'group', NULL) = owner),
                                 '$.readers')
                 WHERE type = 'object')) AS r
 WHERE l.name = ?1 AND l.format = 1 AND l.clock_id = ?3 AND typeof(l.seq) = 'integer'
   AND typeof(l.token) = 'integer' AND l.token > 0
   AND typeof(l.ttl_us) = 'integer' AND typeof(l.expires_us) = 'integer' AND l.expires_us > ?5
   AND r.own IS NOT NULL AND r.is_dated AND r.last_us > ?5 AND instr(l.readers, 'leasehold.kept') = 0
