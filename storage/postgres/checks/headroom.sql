-- Returns the name, value and current use of each connection limit.
SELECT 'max_connections', current_setting('max_connections')::integer - current_setting('superuser_reserved_connections')::integer
    - coalesce(current_setting('reserved_connections', true)::integer, 0), count(*)
FROM pg_stat_activity WHERE datid IS NOT NULL AND usesysid IS NOT NULL
UNION ALL
SELECT 'the CONNECTION LIMIT of the role', rolconnlimit, (SELECT count(*) FROM pg_stat_activity WHERE usesysid = r.oid)
FROM pg_roles r WHERE rolname = session_user AND rolconnlimit >= 0
UNION ALL
SELECT 'the CONNECTION LIMIT of the database', datconnlimit, (SELECT count(*) FROM pg_stat_activity WHERE datid = d.oid)
FROM pg_database d WHERE datname = current_database() AND datconnlimit >= 0
