-- Ends the session that was granted a name, if it still has the lock, and waits until it has ended. Its grant was ended by
-- force, or released on another connection; or its owner has lost it and asks again; or it has expired with the mark of
-- `lock_disown.sql`. The row names the session: another one may have the lock by now, whose grant is not committed yet,
-- or a transaction of a user's own.
--
-- $1 name  $2 whose the row is, or NULL for nobody's
SELECT count(pg_terminate_backend(k.pid, 500)) AS ended
  FROM leasehold.locks AS l
  JOIN pg_locks AS k
    ON k.locktype = 'advisory' AND k.objsubid = 2 AND k.granted AND k.pid = l.pid
   AND k.database = (SELECT d.oid FROM pg_database AS d WHERE d.datname = current_database())
   AND k.classid = 'leasehold.locks'::regclass::oid AND k.objid = l.id::oid
 WHERE l.name = $1
   AND (l.owner IS NOT DISTINCT FROM $2 OR (l.token_at = l.expires_at AND l.expires_at <= clock_timestamp()))
