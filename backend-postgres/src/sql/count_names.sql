-- How many names have a row, taken or free.
--
-- $1 at most so many
SELECT count(*) AS names FROM (SELECT 1 FROM leasehold.leases LIMIT $1) AS piece
