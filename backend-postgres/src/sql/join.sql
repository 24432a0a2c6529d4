-- Appends a waiter to the queue or extends its entry, drops expired entries, and marks the row so that a release notifies.
-- It always writes: the row's lock orders it against grants and releases. It does not wait for the disk.
--
-- $1 name  $2 owner  $3 ttl of the entry, ms  $4 its mode
-- `token_at` keeps the row of a semaphore's queue, which is free, from being collected.
-- Returns how long the holder or an earlier waiter blocks the name, in ms. No row, or zero: it is this waiter's turn.
--
-- `join_polling` locks nothing and returns no row if $5 other polling waiters have an entry. Theirs expire on a whole second,
-- which marks them.
UPDATE leasehold.leases AS l
   SET queue = (SELECT CASE WHEN w.entry = ANY (q.live) OR cardinality(q.live) >= 1024
                            THEN q.live ELSE q.live || w.entry END
                  FROM (SELECT ARRAY(SELECT CASE WHEN right(e, 8) = {ticket} THEN w.entry ELSE e END
                                       FROM unnest(l.queue) AS e
                                      WHERE right(e, 8) = {ticket}
                                         OR e BETWEEN w.now::text AND (w.now + {entry_ms_max})::text) AS live) AS q),
       waited = true, token_at = clock_timestamp()
  FROM (SELECT n.now, (n.now + $3
                       + 999 - (n.now + $3 + 999) % 1000 -- polling
                      )::text || $4 || {ticket} AS entry
          FROM (SELECT {now_ms} AS now FROM {gate}
                 WHERE (SELECT {admits_poller s} FROM leasehold.leases AS s WHERE s.name = $1) -- polling
               ) AS n) AS w
 WHERE l.name = $1 AND l.format = 1 AND l.owner IS DISTINCT FROM $2
   AND {admits_poller l} -- polling
RETURNING CASE
               WHEN l.expires_at <= clock_timestamp() OR {is_group l} -- reader
               THEN coalesce(left({writer_ahead l}, 13)::bigint - w.now + 1, 0) -- reader
               WHEN l.expires_at > clock_timestamp()
               THEN ceil(1000 * extract(epoch FROM LEAST(l.expires_at, now() + interval '1 hour') - clock_timestamp()))::bigint
               WHEN right(l.queue[1], 8) <> {ticket} THEN left(l.queue[1], 13)::bigint - w.now + 1
               ELSE 0 END AS blocked_ms,
          cardinality(l.queue) AS waiting, array_position(l.queue, w.entry) <= {listed_max} AS is_listed,
          set_config('synchronous_commit', 'off', true) AS unflushed
