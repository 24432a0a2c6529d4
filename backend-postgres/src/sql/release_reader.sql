-- `release.sql` for a reader, with its arguments. The name stays taken until the latest expiry of the others.
--
-- `force_readers` ends a reader, or all if $2 is NULL.  $5 token  $6 by  $7 reason
-- With $3, it lists `kept` in the reader's place. That entry has an expiry, and is no reader.
-- Its notes are a JSON object by owner in `revoked_reason`, which an empty `revoked_owner` marks. They last for one group.
UPDATE leasehold.leases AS l
   SET (owner, info, expires_at) = (
       SELECT CASE WHEN g.is_held THEN l.owner END,
              CASE WHEN g.is_held THEN g.info ELSE '' END,
              CASE WHEN g.is_held THEN g.expires_at ELSE GREATEST(g.expires_at,
                   CASE WHEN $3 = 0 THEN 'epoch' ELSE clock_timestamp() + $3 * interval '1 microsecond' END) END
         FROM (SELECT {group}, bool_or(r.key <> 'kept') AS is_held
                 FROM jsonb_each((l.info::jsonb -> 'readers')
                      || CASE WHEN $3 = 0 THEN '{}'::jsonb ELSE jsonb_build_object('kept', jsonb_build_array( -- forced
                         GREATEST({now_us} + $3, (l.info::jsonb -> 'readers' -> 'kept' ->> 0)::bigint), 0, ''::text)) END -- forced
                      ) AS r
                WHERE r.key <> encode($2, 'hex') AND (r.value ->> 0)::bigint > {now_us}) AS g)
       , revoked_owner = '', revoked_by = $6, revoked_at = clock_timestamp(), revoked_reason = ( -- forced
       SELECT CASE WHEN l.revoked_owner = '' AND l.revoked_at >= l.acquired_at THEN l.revoked_reason::jsonb ELSE '{}' END -- forced
              || jsonb_object_agg(k, jsonb_build_array($6, $7)) -- forced
         FROM jsonb_object_keys(l.info::jsonb -> 'readers') AS k WHERE $2 IS NULL OR k = encode($2, 'hex'))::text -- forced
 WHERE l.name = $1 AND l.format = 1 AND l.expires_at > clock_timestamp() AND {is_group l} AND ($2 IS NULL OR {is_reader l})
   AND l.token = $5 -- forced
RETURNING CASE WHEN l.owner IS NULL AND l.queue IS NOT NULL THEN pg_notify($4, {next l} || chr(10) || $1) END AS first,
          CASE WHEN l.owner IS NULL AND (l.waited OR l.queue IS NOT NULL) THEN pg_notify($4, $1) END AS told
          , CASE WHEN $3 = 0 THEN set_config('synchronous_commit', 'off', true) END AS unflushed -- unforced
