-- Deletes, in a piece of the names, the rows that nobody holds and whose token was made long ago: longer than any
-- statement lasts that may have seen the row before it was granted. A trigger raises the floor to their tokens in the
-- same transaction. A row with a note of a forced release stays for a day. The mark of a permit counts as a token.
--
-- $1 after this name  $2 so many names  $3 how long ago, µs
-- Returns the last name of the piece (NULL when the walk is over), and how many rows were deleted. A short piece ends
-- the walk: with rising names, none is ever empty.
WITH piece AS (
    SELECT l.name
      FROM leasehold.leases AS l
     WHERE l.name > $1
     ORDER BY l.name
     LIMIT $2
), free AS (
    SELECT l.name
      FROM leasehold.leases AS l
      JOIN piece AS p ON p.name = l.name
     WHERE l.format = 1 AND l.expires_at <= clock_timestamp()
       AND l.token_at < clock_timestamp() - $3 * interval '1 microsecond'
       AND (l.revoked_at IS NULL OR l.revoked_at < clock_timestamp()
            - CASE WHEN l.revoked_by IS NULL THEN $3 * interval '1 microsecond' ELSE interval '1 day' END)
       FOR UPDATE OF l SKIP LOCKED
), deleted AS (
    DELETE FROM leasehold.leases AS l
     USING free AS f
     WHERE l.name = f.name
)
SELECT (SELECT max(p.name) FROM piece AS p HAVING count(*) = $2) AS last, (SELECT count(*) FROM free) AS deleted
