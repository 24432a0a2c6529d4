-- Which of our tables are there, and which rights on them this role lacks; from the catalogue, which everybody may read.
-- It follows found_meta.sql in one message.
SELECT n.oid IS NOT NULL AS schema,
       coalesce(array_agg(c.relname::text) FILTER (WHERE c.oid IS NOT NULL), '{}') AS tables,
       coalesce(n.oid IS NOT NULL AND NOT has_schema_privilege(n.oid, 'USAGE'), false) AS no_usage,
       coalesce(array_agg(r.what || ' on ' || c.relname::text ORDER BY r.nr)
                FILTER (WHERE c.oid IS NOT NULL AND NOT has_table_privilege(c.oid, r.what)), '{}') AS missing,
       ARRAY({foreign}) AS foreign_objects,
       coalesce(bool_and(EXISTS (SELECT FROM pg_attribute AS a WHERE a.attrelid = c.oid AND a.attname = 'queue'))
                FILTER (WHERE c.relname IN ('leases', 'locks')), false) AS has_queue,
       coalesce(bool_and(pg_has_role(c.relowner, 'USAGE')), false) AS is_owner,
       nullif(current_setting('leasehold_found.schema', true), '')::bigint AS version,
       nullif(current_setting('leasehold_found.floor', true), '')::bigint AS floor
  FROM (SELECT '{schema}'::text AS schema) AS w
  LEFT JOIN pg_namespace AS n ON n.nspname = w.schema
  LEFT JOIN (VALUES (1, 'leases', 'SELECT'), (2, 'leases', 'INSERT'), (3, 'leases', 'UPDATE'), (4, 'leases', 'DELETE'),
                    (5, 'meta', 'SELECT'), (6, 'meta', 'UPDATE'),
                    (7, 'fence', 'SELECT'), (8, 'fence', 'INSERT'), (9, 'fence', 'UPDATE'),
                    (10, 'fence_values', 'SELECT'), (11, 'fence_values', 'INSERT'), (12, 'fence_values', 'UPDATE'),
                    (13, 'fence_values', 'DELETE'),
                    (14, 'locks', 'SELECT'), (15, 'locks', 'INSERT'), (16, 'locks', 'UPDATE'), (17, 'locks', 'DELETE')) AS r (nr, relation, what) ON n.oid IS NOT NULL
  LEFT JOIN pg_class AS c ON c.relnamespace = n.oid AND c.relname = r.relation AND c.relkind IN ('r', 'p')
 GROUP BY n.oid
