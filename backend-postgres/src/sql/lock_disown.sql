-- Marks a grant whose end was set from another session than the one that has the lock. That session's idle timeout may
-- now be longer than the grant, so `lock_evict.sql` may end it once the row has expired. Any later renewal on the session
-- itself moves the end, which removes the mark.
--
-- $1 name  $2 owner
UPDATE leasehold.locks SET token_at = expires_at WHERE name = $1 AND owner = $2 AND format = 1
