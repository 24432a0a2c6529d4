-- As `collect.sql`, for names that are session-level locks. It also collects a piece of `leases` from the same
-- name on, because advisory grants leave claims and marks there.
--
-- $1 after this name  $2 so many names  $3 how long ago, µs
WITH piece AS (
    SELECT l.name
      FROM leasehold.locks AS l
     WHERE l.name > $1
     ORDER BY l.name
     LIMIT $2
), free AS (
    SELECT l.name
      FROM leasehold.locks AS l
      JOIN piece AS p ON p.name = l.name
     WHERE l.format = 1 AND l.expires_at <= clock_timestamp()
       AND l.token_at < clock_timestamp() - $3 * interval '1 microsecond'
       AND (l.revoked_at IS NULL OR l.revoked_at < clock_timestamp() - interval '1 day')
       -- A lock that is still held must keep its number.
       AND NOT EXISTS (SELECT FROM pg_locks AS k
                        WHERE k.locktype = 'advisory' AND k.classid = 'leasehold.locks'::regclass::oid
                          AND k.objid = l.id::oid)
       FOR UPDATE OF l SKIP LOCKED
), deleted AS (
    DELETE FROM leasehold.locks AS l
     USING free AS f
     WHERE l.name = f.name
), claims AS (
    SELECT r.name
      FROM leasehold.leases AS r
     WHERE r.name = ANY (ARRAY(SELECT n.name FROM leasehold.leases AS n WHERE n.name > $1 ORDER BY n.name LIMIT $2))
       AND r.format = 1 AND r.expires_at <= clock_timestamp()
       AND r.token_at < clock_timestamp() - $3 * interval '1 microsecond'
       AND (r.revoked_at IS NULL OR r.revoked_at < clock_timestamp()
            - CASE WHEN r.revoked_by IS NULL THEN $3 * interval '1 microsecond' ELSE interval '1 day' END)
       AND NOT EXISTS (SELECT FROM leasehold.locks AS o WHERE o.name = r.name AND o.expires_at > clock_timestamp())
       FOR UPDATE OF r SKIP LOCKED
), unclaimed AS (
    DELETE FROM leasehold.leases AS r
     USING claims AS c
     WHERE r.name = c.name
)
SELECT (SELECT max(p.name) FROM piece AS p HAVING count(*) = $2) AS last, (SELECT count(*) FROM free) AS deleted
