-- The connections in use and their limit: a row each for server, role and database, where there is a limit.
WITH used AS (
    SELECT count(*) AS server,
           count(*) FILTER (WHERE a.usename = session_user) AS role,
           count(*) FILTER (WHERE a.datname = current_database()) AS db
      FROM pg_stat_activity AS a
     WHERE a.datid IS NOT NULL AND a.usesysid IS NOT NULL
)
SELECT l.used, l.most
  FROM used AS u,
       LATERAL (VALUES
           (u.server, current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int
                      - coalesce(current_setting('reserved_connections', true)::int, 0)),
           (u.role, (SELECT r.rolconnlimit FROM pg_roles AS r WHERE r.rolname = session_user AND NOT r.rolsuper)),
           (u.db, (SELECT d.datconnlimit FROM pg_database AS d WHERE d.datname = current_database()))
       ) AS l (used, most)
 WHERE l.most > 0
