-- Replaces rows and their readers. The transaction has read them, and compared their owners.
--
-- ?1 JSON array of [name, owner, token, expires_us, ttl_us, acquired_ms, info, readers, revoked_until_ms]  ?2 clock id
INSERT INTO leasehold_leases AS l
       (name, owner, token, expires_us, ttl_us, acquired_ms, info, readers, revoked_until_ms, format, seq, clock_id)
SELECT value ->> 0, value ->> 1, value ->> 2, value ->> 3, value ->> 4, value ->> 5, value ->> 6, value ->> 7,
       value ->> 8, 1, 1, ?2
  FROM json_each(?1) WHERE true
ON CONFLICT (name) DO UPDATE
   SET owner = excluded.owner, token = excluded.token, seq = l.seq + 1, expires_us = excluded.expires_us,
       ttl_us = excluded.ttl_us, clock_id = ?2, acquired_ms = excluded.acquired_ms, info = excluded.info,
       readers = excluded.readers,
       revoked_until_ms = coalesce(max(l.revoked_until_ms, excluded.revoked_until_ms),
                                   l.revoked_until_ms, excluded.revoked_until_ms)
