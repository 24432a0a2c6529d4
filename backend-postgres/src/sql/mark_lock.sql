-- `{mark_lock}` for a permit that was granted as an exclusive lease.
--
-- $1 the semaphore's name
-- Returns a row if its lock is free.
WITH semaphore AS (SELECT $1::text AS name), marked AS ({mark_lock})
SELECT is_free FROM marked WHERE is_free
