-- `renew.sql` for readers, with its arguments and result. Several may belong to one name. Tokens do not change.
WITH wanted AS (
    SELECT *
      FROM unnest($1::text[], $2::bytea[], $3::bigint[], $4::bigint[])
           WITH ORDINALITY AS w (name, owner, ttl_us, floor, nr)
     WHERE set_config('lock_timeout', $5, true) <> '' -- waiting
), locked AS MATERIALIZED (
    SELECT l.name, l.info
      FROM leasehold.leases AS l
     WHERE l.name = ANY (ARRAY(SELECT w.name FROM wanted AS w))
       AND l.format = 1 AND l.expires_at > clock_timestamp() AND {is_group l}
       FOR NO KEY UPDATE
      SKIP LOCKED -- skipping
), readers AS MATERIALIZED (
    SELECT k.name, w.nr, r.key, coalesce(jsonb_set(r.value, '{0}', to_jsonb({now_us} + w.ttl_us)), r.value) AS value
      FROM locked AS k
     CROSS JOIN LATERAL jsonb_each(k.info::jsonb -> 'readers') AS r
      LEFT JOIN wanted AS w ON w.name = k.name AND encode(w.owner, 'hex') = r.key
     WHERE (r.value ->> 0)::bigint > {now_us}
), renewed AS (
    UPDATE leasehold.leases AS l
       SET info = g.info, expires_at = g.expires_at
      FROM (SELECT r.name, {group} FROM readers AS r GROUP BY r.name HAVING count(r.nr) > 0) AS g
     WHERE l.name = g.name
)
SELECT r.nr IS NOT NULL AS renewed,
       {holder_columns}
  FROM wanted AS w
  LEFT JOIN readers AS r ON r.nr = w.nr
  LEFT JOIN leasehold.leases AS l ON r.nr IS NULL AND l.name = w.name
 ORDER BY w.nr
