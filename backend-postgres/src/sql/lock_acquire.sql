-- Grants a name to this session, or refuses. One statement: the session-level lock, the claim, then owner and token in the row.
--
-- As `acquire.sql`, and: the name needs a row already, whose number is the lock's; $7 is after how long without a
-- statement the server ends this session, in ms. The lock may be counted twice where its owner asks again: a release
-- gives it up however often it is counted, since a session holds one name only.
--
-- Returns one row: the token, or NULL, whether this session has the lock all the same, and what was seen.
WITH seen AS MATERIALIZED (
    SELECT l.name, l.id, l.format, l.owner, l.token, l.info, l.expires_at, l.acquired_at, l.queue AS queue,
           coalesce(r.expires_at > clock_timestamp() OR r.format <> 1, false) AS is_elsewhere,
           -- Not tried where the row says that the name is taken: a holder whose session ended counts on its time.
           CASE WHEN l.format = 1 AND (l.owner = $2 OR (l.expires_at <= clock_timestamp() AND {is_next l}))
                     AND coalesce(r.expires_at <= clock_timestamp() AND r.format = 1, true)
                     AND extract(epoch FROM clock_timestamp()) * 1000000 <= $6
                THEN pg_try_advisory_lock('leasehold.locks'::regclass::oid::int, l.id) ELSE false END AS locked,
           l.expires_at > clock_timestamp() AS live
      FROM leasehold.locks AS l
      LEFT JOIN leasehold.leases AS r ON r.name = $1
     WHERE l.name = $1
), wanted AS (
    SELECT GREATEST($4, m.value, s.token) AS high
      FROM seen AS s
      JOIN leasehold.meta AS m ON m.key = 'floor' AND m.value >= 0
     WHERE s.locked
), {claim}, granted AS (
    INSERT INTO leasehold.locks AS l (name, id, pid, owner, token, token_at, expires_at, acquired_at, info)
    SELECT $1, s.id, pg_backend_pid(), $2, c.token,
           statement_timestamp(), statement_timestamp() + $3 * interval '1 microsecond', statement_timestamp(), $5
      FROM seen AS s, claimed AS c
        ON CONFLICT (name) DO UPDATE
       SET owner       = excluded.owner,
           pid         = excluded.pid,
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
     WHERE l.format = 1 AND l.id = excluded.id
       AND (l.owner = excluded.owner OR (l.expires_at <= clock_timestamp() AND {is_next l}))
       AND extract(epoch FROM clock_timestamp()) * 1000000 <= $6
 RETURNING l.token
)
SELECT g.token AS granted, (SELECT c.has_no_permits FROM claimed AS c) AS has_no_permits,
       coalesce(s.locked, false) AS locked,
       CASE WHEN g.token IS NOT NULL THEN set_config('idle_session_timeout', $7, false)
            -- It is given back with the next statement, if that comes. A lease that the owner has on this session stays.
            WHEN s.locked AND NOT (s.live AND s.owner = $2) THEN set_config('idle_session_timeout', '60s', false)
       END AS cut_off,
       (extract(epoch FROM clock_timestamp()) * 1000000)::bigint AS server_us,
       CASE WHEN g.token IS NULL THEN
           (SELECT m.value FROM leasehold.meta AS m WHERE m.key = 'floor' AND m.value >= 0) END AS floor,
       s.name IS NOT NULL AS present,
       NOT {is_next s} AS queued,
       coalesce(s.is_elsewhere, false) AS is_elsewhere,
       coalesce(s.live, false) AS live,
       {row s},
       NULL::bytea AS revoked_owner, NULL::text AS revoked_by, NULL::text AS revoked_reason
  FROM seen AS s
  LEFT JOIN granted AS g ON true
 RIGHT JOIN (SELECT 1) AS one ON true
