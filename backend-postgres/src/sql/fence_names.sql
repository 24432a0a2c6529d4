-- The names that have a mark, in byte order.
--
-- $1 only after this name, or ''  $2 at most so many
SELECT f.name FROM leasehold.fence AS f WHERE f.name > $1 ORDER BY f.name LIMIT $2
