-- Grants a name, or refuses. One statement: look, token and grant are one step; a refusal writes nothing.
--
-- $1 name  $2 owner  $3 store ttl, µs  $4 token floor of the request, or 0  $5 holder info
-- $6 the last moment at which this may be granted, µs since 1970 by this server's clock
--
-- Two parts decide, and both have to say yes. The insert looks before anything is written, so that whoever is refused
-- costs no commit. It decides again, on the row as it is when its lock was given: every time is read then,
-- by clock_timestamp(), since a statement may have waited for the lock.
--
-- To prepare its parts takes the server longer than to carry them out, so there are few. What is inserted is dated by
-- statement_timestamp(), since clock_timestamp() among the columns makes a step of its own of them; a holder counts
-- from an earlier moment.
--
-- No token is granted as NULL: where the epoch has none left, the column refuses it (23502).
-- 4503599627370495 is 2^52 - 1, the largest native part of a token. A server clock that says no such number counts
-- as 1970: the counter orders.
--
-- Returns one row: the token, or NULL and what was seen.
WITH advisory AS MATERIALIZED ({advisory}), granted AS (
    INSERT INTO leasehold.leases AS l (name, owner, token, token_at, expires_at, acquired_at, info)
    SELECT $1, $2,
           CASE WHEN h.high & 4503599627370495 <> 4503599627370495 THEN
               ((h.high >> 52) << 52) | GREATEST((h.high & 4503599627370495) + 1, h.clock) END,
           statement_timestamp(), statement_timestamp() + $3 * interval '1 microsecond', statement_timestamp(), $5
      FROM leasehold.meta AS m
      LEFT JOIN leasehold.leases AS s ON s.name = $1
      LEFT JOIN advisory AS o ON true
     CROSS JOIN LATERAL (
           SELECT GREATEST($4, m.value, s.token, o.token) AS high,
                  CASE WHEN extract(epoch FROM statement_timestamp()) BETWEEN 0 AND 4503599627
                       THEN (extract(epoch FROM statement_timestamp()) * 1000000)::bigint ELSE 0 END AS clock) AS h
     WHERE m.key = 'floor' AND m.value >= 0
       AND (s.name IS NULL OR (s.format = 1 AND (s.owner = $2 OR (s.expires_at <= clock_timestamp() AND {is_next s}))))
       AND (o.is_taken IS NOT TRUE OR (s.owner = $2 AND s.expires_at > clock_timestamp()))
       AND extract(epoch FROM clock_timestamp()) * 1000000 <= $6
        ON CONFLICT (name) DO UPDATE
       SET owner       = excluded.owner,
           token       = CASE
               -- The same owner asks again: the same token, unless a floor forbids it.
               WHEN l.owner = excluded.owner AND l.expires_at > clock_timestamp() AND l.token > $4 THEN l.token
               WHEN l.token < excluded.token THEN excluded.token
               -- Others were granted the name since it was looked at.
               WHEN l.token & 4503599627370495 <> 4503599627370495 THEN l.token + 1 END,
           token_at    = clock_timestamp(),
           acquired_at = CASE WHEN l.owner = excluded.owner AND l.expires_at > clock_timestamp()
                              THEN l.acquired_at ELSE clock_timestamp() END,
           waited      = l.queue[2] IS NOT NULL
                      OR (l.waited AND l.owner = excluded.owner AND l.expires_at > clock_timestamp()),
           queue       = CASE WHEN right(l.queue[1], 8) = {ticket} THEN nullif(l.queue[2:], '{}')
                              WHEN l.owner = excluded.owner THEN l.queue END,
           info        = excluded.info,
           expires_at  = clock_timestamp() + $3 * interval '1 microsecond'
     WHERE l.format = 1 AND {is_unclaimed l}
       AND (l.owner = excluded.owner OR (l.expires_at <= clock_timestamp() AND {is_next l}))
       AND extract(epoch FROM clock_timestamp()) * 1000000 <= $6
 RETURNING l.token, {has_no_permits} AS has_no_permits
)
SELECT g.token AS granted, g.has_no_permits,
       (extract(epoch FROM clock_timestamp()) * 1000000)::bigint AS server_us,
       CASE WHEN g.token IS NULL THEN
           (SELECT m.value FROM leasehold.meta AS m WHERE m.key = 'floor' AND m.value >= 0) END AS floor,
       NOT {is_next s} AS queued,
       EXISTS (SELECT FROM advisory WHERE is_taken) AS is_elsewhere,
       {acquire_columns}
  FROM (SELECT 1) AS one
  LEFT JOIN granted AS g ON true
  LEFT JOIN leasehold.leases AS s ON g.token IS NULL AND s.name = $1
