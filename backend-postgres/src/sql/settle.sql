-- A release that found nothing, once more and with a lock: an acquire of the same owner may be about to commit, and a
-- plain update does not see it. The insert waits for it. Where the name has no row, a free one is left, whose token is
-- below every other. It commits as `release.sql` does.
--
-- $1 name  $2 owner  $3 how long the name stays taken, µs, or 0  $4 channel
-- Returns: whether a grant was ended, and the name as it was before.
WITH settled AS (
    INSERT INTO leasehold.leases AS l (name, token, token_at, expires_at, acquired_at)
    VALUES ($1, 1, clock_timestamp(), 'epoch', clock_timestamp())
        ON CONFLICT (name) DO UPDATE
       SET owner = NULL, info = '',
           expires_at = CASE WHEN $3 = 0 THEN 'epoch'
                             ELSE clock_timestamp() + $3 * interval '1 microsecond' END
     WHERE l.owner = $2 AND l.format = 1
 RETURNING l.waited, l.token
)
SELECT (SELECT count(*) FROM settled WHERE token <> 1) AS ended,
       (SELECT pg_notify($4, $1) FROM settled WHERE waited),
       CASE WHEN $3 = 0 THEN set_config('synchronous_commit', 'off', true) END AS unflushed,
       {holder_columns}
  FROM (SELECT $1::text AS name) AS w
  LEFT JOIN leasehold.leases AS l ON l.name = w.name
