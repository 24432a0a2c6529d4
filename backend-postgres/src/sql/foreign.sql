WITH expected (name, columns) AS (VALUES
        ('meta', '{key text,value bigint}'::text[]),
        ('leases', '{name text,format smallint,owner bytea,token bigint,revoked_owner bytea,waited boolean}'),
        ('locks', '{name text,format smallint,owner bytea,token bigint,revoked_owner bytea,waited boolean}'),
        ('fence', '{name text,highest bigint}'),
        ('fence_values', '{name text,key text,value bytea,token bigint}'),
        ('history', '{id bigint,name text,record text}')
    ), present AS (
        SELECT e.name, c.relkind IN ('r', 'p') AND e.columns <@ ARRAY(
                   SELECT a.attname::text || ' ' || format_type(a.atttypid, NULL)
                     FROM pg_attribute AS a WHERE a.attrelid = c.oid) AS fits
          FROM expected AS e
          JOIN pg_class AS c ON c.relname = e.name::name AND c.relnamespace = to_regnamespace('"{schema}"')
        UNION ALL
        SELECT 'keep_floor()', strpos(p.prosrc, 'GREATEST(m.value, g.highest)') > 0
          FROM pg_proc AS p
         WHERE p.proname = 'keep_floor' AND p.pronargs = 0 AND p.pronamespace = to_regnamespace('"{schema}"')
    )
    -- The small tables could match by chance. They count as ours only beside an object that could not.
    SELECT p.name FROM present AS p
     WHERE NOT p.fits
        OR NOT EXISTS (SELECT FROM present AS q WHERE q.fits AND q.name IN ('leases', 'locks', 'keep_floor()'))
     ORDER BY p.name
