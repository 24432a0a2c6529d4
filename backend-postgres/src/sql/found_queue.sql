-- Returns a row if both tables have the column `queue`.
SELECT true AS has_queue
  FROM pg_attribute AS a
 WHERE a.attrelid IN ('leasehold.leases'::regclass, 'leasehold.locks'::regclass) AND a.attname = 'queue'
HAVING count(*) = 2
