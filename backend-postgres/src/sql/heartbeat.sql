-- Publishes a waiter's new expiry as the key of a session-level advisory lock, and reads its entry. It writes nothing.
-- The key's upper half is the ticket, mixed with the name's hash. The lower half is the expiry in ms, modulo 2^32.
--
-- $1 name  $2 owner  $3 ttl of the entry, ms  $4 earlier keys of this session, which are unlocked  $5 the entry's mode
-- Returns one row. `left_ms` is what remains of the entry in the row, or NULL if the waiter has to run `join.sql`: it has no
-- entry, the first entry has expired, the lock is open to that entry, or its release would not notify.
SELECT CASE WHEN pg_try_advisory_lock_shared(w.key) THEN w.key END AS key,
       (SELECT count(pg_advisory_unlock_shared(k)) FROM unnest($4::bigint[]) AS k) AS unlocked,
       (SELECT max(left(e, 13))::bigint - w.now FROM unnest(l.queue) AS e
         WHERE substr(e, 14) = $5 || {ticket} AND {is_live e}) AS left_ms,
       ceil(1000 * extract(epoch FROM LEAST(l.expires_at, now() + interval '1 hour') - clock_timestamp()))::bigint AS blocked_ms,
       cardinality(l.queue) AS waiting, {ticket} = ANY ({listed l}) AS is_listed
  FROM (SELECT n.now, ((('x' || {ticket})::bit(32) # hashtext($1)::bit(32)) || (n.now + $3)::bit(32))::bit(64)::bigint AS key
          FROM (SELECT {now_ms} AS now) AS n) AS w
  LEFT JOIN leasehold.leases AS l
    ON l.name = $1 AND l.format = 1 AND l.waited AND l.owner IS DISTINCT FROM $2
   AND (starts_with($5, 'p') OR (l.expires_at > clock_timestamp() AND NOT ({is_group l} AND substr(l.queue[1], 14, 1) = 'r')))
   AND l.queue[1] >= w.now::text
