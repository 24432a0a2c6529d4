-- Extends every entry of a queue to the expiry in its waiter's heartbeat (`heartbeat.sql`), and drops expired entries.
-- It writes nothing if another waiter has just done so, and does not wait for the disk.
--
-- $1 name  $2 owner  $3 it writes only if this owner's entry has less time left, ms
WITH w AS MATERIALIZED (
    SELECT {now_ms} AS now FROM {gate}
), beats AS MATERIALIZED (
    SELECT b.ticket, (w.now + max(b.left_ms))::text AS expiry
      FROM w, LATERAL (
           SELECT lpad(to_hex((k.classid::bigint # hashtext($1)) & 4294967295), 8, '0') AS ticket,
                  (k.objid::bigint - w.now) & 4294967295 AS left_ms
             FROM pg_locks AS k
            WHERE k.locktype = 'advisory' AND k.objsubid = 1) AS b
     WHERE b.left_ms < {entry_ms_max}
     GROUP BY b.ticket, w.now
)
UPDATE leasehold.leases AS l
   SET token_at = clock_timestamp(),
       queue = nullif(ARRAY(
           SELECT x.e
             FROM (SELECT GREATEST(q.entry, b.expiry || substr(q.entry, 14)) AS e, q.nr
                     FROM unnest(l.queue) WITH ORDINALITY AS q (entry, nr)
                     LEFT JOIN beats AS b ON b.ticket = right(q.entry, 8)) AS x
            WHERE {is_live e}
            ORDER BY x.nr), '{}')
  FROM w
 WHERE l.name = $1 AND l.format = 1
   AND EXISTS (SELECT FROM unnest(l.queue) AS e WHERE right(e, 8) = {ticket} AND e < (w.now + $3)::text)
RETURNING set_config('synchronous_commit', 'off', true) AS unflushed
