-- `acquire.sql` for a reader: it starts a group on a free name, or joins the one that holds it. All that it decides on is in
-- the name's row, which it reads again under the lock. A reader that starts the group wakes the readers at the head of the queue.
--
-- $1 to $6 as there  $7 the owner of a new group  $8 channel
-- Returns one row: the token, or NULL and what was seen.
WITH advisory AS MATERIALIZED ({advisory}), granted AS (
    INSERT INTO leasehold.leases AS l (name, owner, token, token_at, expires_at, acquired_at, info)
    SELECT $1, $7, {next_token}, now(), now() + $3 * interval '1 microsecond', now(),
           {group_info}jsonb_build_object(encode($2, 'hex'), jsonb_build_array(h.us + $3, h.us, $5)))::text
      FROM leasehold.meta AS m
      LEFT JOIN leasehold.leases AS s ON s.name = $1
      LEFT JOIN advisory AS o ON true
     CROSS JOIN LATERAL (
           SELECT GREATEST($4, m.value, s.token, o.token) AS high, (extract(epoch FROM now()) * 1000000)::bigint AS us) AS h
     WHERE m.key = 'floor' AND m.value >= 0 AND (s.name IS NULL OR {admits_reader s}) AND {now_us} <= $6
       AND (o.is_taken IS NOT TRUE OR {is_reader s})
        ON CONFLICT (name) DO UPDATE
       SET (owner, token, token_at, acquired_at, waited, queue, info, expires_at) = (
           SELECT CASE WHEN n.joins THEN l.owner ELSE $7 END,
                  CASE WHEN n.joins THEN l.token
                       WHEN l.token < excluded.token THEN excluded.token
                       WHEN l.token & 4503599627370495 <> 4503599627370495 THEN l.token + 1 END,
                  clock_timestamp(), CASE WHEN n.joins THEN l.acquired_at ELSE clock_timestamp() END,
                  n.queue IS NOT NULL OR (n.joins AND l.waited), n.queue, g.info, g.expires_at
             FROM (SELECT l.expires_at > clock_timestamp() AND {is_group l} AS joins, {now_us} AS us,
                          {other_entries l} AS queue) AS n,
                  LATERAL (SELECT {group} FROM jsonb_each(
                               CASE WHEN n.joins THEN l.info::jsonb -> 'readers' ELSE '{}' END
                               || jsonb_build_object(encode($2, 'hex'), jsonb_build_array(n.us + $3, n.us, $5))) AS r
                            WHERE (r.value ->> 0)::bigint > n.us) AS g)
     WHERE {admits_reader l} AND {is_unclaimed l} AND {now_us} <= $6
 RETURNING l.token, {has_no_permits} AS has_no_permits,
           CASE WHEN l.owner = $7 AND substr(l.queue[1], 14, 1) = 'r'
                THEN concat(pg_notify($8, {next l} || chr(10) || $1), pg_notify($8, $1)) END AS told
)
SELECT g.token AS granted, g.has_no_permits, {now_us} AS server_us,
       (SELECT m.value FROM leasehold.meta AS m WHERE m.key = 'floor' AND m.value >= 0) AS floor,
       s.name IS NOT NULL AND NOT {admits_reader s} AS refused,
       EXISTS (SELECT FROM advisory WHERE is_taken) AS is_elsewhere,
       left({writer_ahead s}, 13)::bigint - {now_ms} AS writer_ms,
       {acquire_columns}
  FROM (SELECT 1) AS one
  LEFT JOIN granted AS g ON true
  LEFT JOIN leasehold.leases AS s ON g.token IS NULL AND s.name = $1
