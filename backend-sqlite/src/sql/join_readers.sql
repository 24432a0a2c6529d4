-- Adds a reader to a live group. It compares what the decision rests on, and not the row's version: other readers may
-- have joined or left since.
--
-- ?1 name  ?2 the group's owner  ?3 its token  ?4 the floor of all names  ?5 clock id  ?6 now, µs of the boot clock
-- ?7 the reader's owner  ?8 its entry, as JSON  ?9 its end, µs of the boot clock  ?10 wall clock in ms, for the queue
-- Changes one row if the reader has joined.
UPDATE leasehold_leases
   SET readers = json_insert(readers, '$.readers[#]', json(?8)),
       expires_us = max(expires_us, ?9), ttl_us = max(expires_us, ?9) - ?6, seq = seq + 1
 WHERE name = ?1 AND owner = ?2 AND token = ?3 AND format = 1 AND clock_id = ?5 AND expires_us > ?6
   AND instr(readers, ?7) = 0
   AND (SELECT value FROM leasehold_meta WHERE key = 'floor') = ?4
   AND NOT EXISTS (SELECT 1 FROM leasehold_waiters WHERE name = ?1 AND expires_ms - ?10 BETWEEN 1 AND 10000)
