-- Whether the session that was granted a name, $1, still has its lock. Not that of process $2 (or NULL), which has ended.
-- A grant with the mark of `lock_disown.sql` stands without it: its session's idle timeout may be shorter than the grant.
SELECT EXISTS (
    SELECT FROM leasehold.locks AS l
      JOIN pg_locks AS k
        ON k.locktype = 'advisory' AND k.objsubid = 2 AND k.granted AND k.pid = l.pid
       AND k.database = (SELECT d.oid FROM pg_database AS d WHERE d.datname = current_database())
       AND k.classid = 'leasehold.locks'::regclass::oid AND k.objid = l.id::oid
     WHERE l.name = $1 AND k.pid IS DISTINCT FROM $2)
    OR EXISTS (SELECT FROM leasehold.locks AS l WHERE l.name = $1 AND l.token_at = l.expires_at) AS stands
