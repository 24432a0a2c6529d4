-- Whether one of these grants has been released or replaced.
--
-- ?1 JSON array of [name, token, owner or null for a kept name]
-- Returns: one row if so.
SELECT 1 FROM json_each(?1) AS seen
 WHERE NOT EXISTS (SELECT 1 FROM leasehold_leases AS l
                    WHERE l.name = seen.value ->> 0 AND l.token = seen.value ->> 1 AND l.owner IS seen.value ->> 2
                      AND l.expires_us <> 0)
 LIMIT 1
