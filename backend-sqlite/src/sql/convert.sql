-- Passes an unexpired grant to another owner, with its token. A repeated call finds the new owner.
--
-- ?1 name  ?2 old owner  ?3 new owner  ?4 holder info  ?5 clock id  ?6 now, µs of the boot clock  ?7 store ttl, µs
-- ?8 end of the grant, µs of the boot clock
-- Returns: the token, if either owner held the name.
UPDATE leasehold_leases
   SET owner = ?3, info = ?4, seq = seq + 1, expires_us = ?8, ttl_us = ?7, clock_id = ?5
 WHERE name = ?1 AND owner IN (?2, ?3)
   AND format = 1 AND typeof(token) = 'integer' AND token > 0 AND typeof(seq) = 'integer'
   AND typeof(expires_us) = 'integer'
   AND NOT (clock_id = ?5 AND expires_us <= ?6)
RETURNING token
