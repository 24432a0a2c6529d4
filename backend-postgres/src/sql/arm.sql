-- Marks grants that a watcher has seen, so that their release notifies. It waits neither for a row nor for the disk.
-- It is not part of the read: a client that stalls in a long response would keep the holders' rows locked.
--
-- $1 names  $2 owners, or NULL for a name that is kept  $3 tokens
-- Returns how many it marked. The others have ended, are locked, or were marked since they were read.
WITH locked AS (
    SELECT l.name
      FROM unnest($1::text[], $2::bytea[], $3::bigint[]) AS w (name, owner, token)
      JOIN leasehold.leases AS l ON l.name = w.name AND l.owner IS NOT DISTINCT FROM w.owner AND l.token = w.token
     WHERE l.format = 1 AND NOT l.waited AND l.expires_at > clock_timestamp()
       FOR NO KEY UPDATE OF l SKIP LOCKED
), armed AS (
    UPDATE leasehold.leases AS l SET waited = true FROM locked AS k WHERE l.name = k.name RETURNING l.name
)
SELECT count(*) AS armed, set_config('synchronous_commit', 'off', true) AS unflushed FROM armed
