-- Grants permits, all or none. It decides as `Mode::admit` does on its snapshot, so a refusal locks and writes nothing.
--
-- The snapshot may be older than a lock that the statement waits for, so the grant rests only on rows that it has locked:
-- * The limit. A change then precedes this step, or waits for it and finds its permits.
-- * As many free permits as must be free: its own, those that it owes to earlier waiters, and those by which the span exceeds
--   the capacity. Whoever takes one of the others meanwhile cannot exceed the capacity either.
-- A missing row cannot be locked. The client then creates it (`create_rows.sql`) and asks again.
--
-- $1 the queue's name  $2 to $6 as in `acquire.sql`  $7 the permits' names  $8 count  $9 capacity  $10 usable  $11 spared
-- $12 the limit's name  $13 its expected value, or NULL  $14 channel  $15 holder info of the further permits
-- $16 the span. Permits beyond those in $7 count as taken.  $17 the semaphore's name
-- Returns one row: the permits and their tokens, or NULL and what was seen, with the permit that expires first.
WITH ahead AS MATERIALIZED (
    -- A waiter for the name's lock needs all permits.
    SELECT CASE WHEN l.info ~ '"leasehold[.]lock":' THEN GREATEST($9, 1)::int
                ELSE coalesce(substring(l.info FROM '"leasehold[.]permits":"(\d{1,9})"')::int, 1) END AS count,
           (extract(epoch FROM LEAST(l.expires_at, now() + interval '1 hour')) * 1000)::bigint AS end_ms
      FROM leasehold.leases AS l
     WHERE l.name = $1 AND l.expires_at > clock_timestamp()
     UNION ALL
    SELECT coalesce(substring(e FROM '^\d{13}p(\d{1,9})\w{8}$')::int, 1), left(e, 13)::bigint
      FROM (SELECT q.e, bool_or(right(q.e, 8) = {ticket}) OVER (ORDER BY q.nr) AS is_past
              FROM leasehold.leases AS l, unnest(l.queue) WITH ORDINALITY AS q (e, nr)
             WHERE l.name = $1) AS q
     WHERE NOT q.is_past AND {is_live e}
), seen AS MATERIALIZED (
    -- A permit's own queue counts, as for any name. The subquery hides the array's length, so that the plan is cached.
    SELECT w.name, w.nr::int, l.format, l.expires_at, l.token, o.expires_at > clock_timestamp() AS is_elsewhere,
           coalesce(l.expires_at > clock_timestamp() OR NOT {is_next l} OR o.expires_at > clock_timestamp(), false) AS is_taken,
           coalesce(l.expires_at > clock_timestamp() AND l.owner = $2, false) AS is_own
      FROM unnest((SELECT $7::text[])) WITH ORDINALITY AS w (name, nr)
      LEFT JOIN leasehold.leases AS l ON l.name = w.name
      LEFT JOIN leasehold.locks AS o ON o.name = w.name
), terms AS MATERIALIZED (
    SELECT s.is_retry, a.largest_ahead, a.end_ms, t.*,
           s.is_valid AND (s.is_retry OR coalesce(
               NOT t.is_outdated AND s.free[t.need] IS NOT NULL AND s.free[t.owed + $8] <= $10, false)) AS is_admitted,
           CASE WHEN NOT s.is_retry AND s.missing <= s.free[t.need] THEN s.free[t.need] END AS rows_needed
      FROM (SELECT count(*) FILTER (WHERE is_own) = $8 AS is_retry, coalesce(bool_and(format = 1), true) AS is_valid,
                   array_agg(nr ORDER BY nr) FILTER (WHERE NOT is_taken) AS free,
                   min(nr) FILTER (WHERE format IS NULL) AS missing
              FROM seen) AS s,
           (SELECT LEAST($11 + coalesce(sum(count) FILTER (WHERE count <= $9), 0), $9)::int AS owed,
                   coalesce(max(count), 0) AS largest_ahead, min(end_ms) AS end_ms
              FROM ahead) AS a,
           LATERAL (SELECT CASE WHEN s.is_retry THEN 0 ELSE a.owed END AS owed,
                           $8 + CASE WHEN s.is_retry THEN 0 ELSE a.owed + GREATEST($16 - $9, 0) END AS need,
                           NOT s.is_retry AND $13 IS NOT NULL AND $13 IS DISTINCT FROM ({limit}) AS is_outdated) AS t
), locked AS MATERIALIZED (
    SELECT l.name, l.owner, l.expires_at, s.nr
      FROM seen AS s
      JOIN leasehold.leases AS l ON l.name = s.name
     WHERE (SELECT CASE WHEN NOT t.is_admitted OR t.rows_needed IS NOT NULL OR {now_us} > $6 THEN false
                        WHEN NOT EXISTS (SELECT FROM {gate}) THEN false
                        ELSE t.is_retry OR $13 IS NULL OR $13 = ({limit} FOR SHARE) END
              FROM terms AS t)
       AND CASE WHEN (SELECT t.is_retry FROM terms AS t) THEN s.is_own ELSE NOT s.is_taken END
       AND l.format = 1 AND (l.owner = $2 OR (l.expires_at <= clock_timestamp() AND {is_next l}))
       AND (l.expires_at <> {claim_mark} OR l.token = s.token)
     ORDER BY s.nr
     LIMIT (SELECT t.need FROM terms AS t)
       FOR NO KEY UPDATE OF l
), chosen AS MATERIALIZED (
    SELECT t.is_retry, k.names[t.owed + 1 : t.owed + $8] AS names
      FROM terms AS t,
           (SELECT array_agg(name ORDER BY nr) AS names, array_agg(nr ORDER BY nr) AS nrs,
                   count(*) FILTER (WHERE owner = $2 AND expires_at > clock_timestamp()) AS own
              FROM locked) AS k
     WHERE cardinality(k.names) = t.need
       AND CASE WHEN t.is_retry THEN k.own = $8 ELSE k.own = 0 AND k.nrs[t.owed + $8] <= $10 AND {now_us} <= $6 END
), granted AS (
    UPDATE leasehold.leases AS l
       SET owner = $2, info = CASE WHEN l.name = c.names[1] THEN $5 ELSE $15 END,
           token = CASE WHEN c.is_retry AND l.token > $4 THEN l.token
                        ELSE (SELECT {next_token} FROM (SELECT GREATEST($4, m.value, l.token,
                                  (SELECT o.token FROM leasehold.locks AS o WHERE o.name = l.name)) AS high) AS h) END,
           token_at = clock_timestamp(), expires_at = clock_timestamp() + $3 * interval '1 microsecond',
           acquired_at = CASE WHEN c.is_retry THEN l.acquired_at ELSE clock_timestamp() END,
           waited = c.is_retry AND l.waited, queue = CASE WHEN c.is_retry THEN l.queue END
      FROM chosen AS c, leasehold.meta AS m
     WHERE l.name = ANY (c.names) AND m.key = 'floor' AND m.value >= 0
 RETURNING l.name, l.token, array_position(c.names, l.name) AS nr
), semaphore AS (
    SELECT $17::text AS name WHERE EXISTS (SELECT FROM granted)
), marked AS (
    {mark_lock}
), dequeued AS (
    UPDATE leasehold.leases AS l
       SET queue = {other_entries l}
     WHERE l.name = $1 AND l.format = 1 AND EXISTS (SELECT FROM granted)
       AND EXISTS (SELECT FROM unnest(l.queue) AS e WHERE right(e, 8) = {ticket})
 RETURNING CASE WHEN l.queue IS NOT NULL THEN concat(pg_notify($14, {next l} || chr(10) || $1), pg_notify($14, $1)) END
)
SELECT g.names, g.tokens, EXISTS (SELECT FROM marked WHERE is_free) AS is_lock_free, {now_us} AS server_us,
       t.is_admitted, t.is_outdated, t.rows_needed, t.largest_ahead, t.end_ms - {now_ms} AS ahead_ms,
       EXISTS (SELECT FROM seen WHERE is_elsewhere) AS is_elsewhere,
       (SELECT m.value FROM leasehold.meta AS m WHERE m.key = 'floor' AND m.value >= 0) AS floor,
       {acquire_columns}
  FROM terms AS t
 CROSS JOIN (SELECT array_agg(name ORDER BY nr) AS names, array_agg(token ORDER BY nr) AS tokens FROM granted) AS g
  LEFT JOIN leasehold.leases AS s ON g.names IS NULL AND s.name = (
       SELECT name FROM seen WHERE format <> 1 OR expires_at > clock_timestamp() ORDER BY format = 1, expires_at LIMIT 1)
