-- The latest token of each name that starts with a prefix.
--
-- $1 prefix
SELECT l.name, l.token FROM leasehold.leases AS l WHERE l.name >= $1 AND starts_with(l.name, $1)
