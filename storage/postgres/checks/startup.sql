-- Returns the faults that Open looks for (D9), as check name, problem, remedy and SQL.
SELECT 'version', format('PostgreSQL %s is not supported', current_setting('server_version')), 'upgrade to 14 or later', ''
WHERE current_setting('server_version_num')::integer < 140000
UNION ALL
SELECT 'settings', 'database encoding is ' || current_setting('server_encoding'), 'create the database with ENCODING ''UTF8''', ''
WHERE current_setting('server_encoding') <> 'UTF8'
UNION ALL
SELECT 'durability', name || ' is off', format('turn it on (source of the current value: %s)', source),
    -- SQL cannot override a value from the URL or the server's command line.
    CASE WHEN source IN ('client', 'command line') THEN ''
        WHEN context = 'user' THEN format('ALTER ROLE %I IN DATABASE %I SET %s = on;', session_user, current_database(), name)
        ELSE format(E'ALTER SYSTEM SET %s = on;\nSELECT pg_reload_conf();', name) END
FROM pg_settings WHERE name IN ('fsync', 'full_page_writes', 'synchronous_commit') AND setting = 'off'
UNION ALL
SELECT 'durability', relname || ' is unlogged', 'make it logged; a crash empties it, and standbys do not receive it',
    format('ALTER %s queuebox.%I SET LOGGED;', CASE relkind WHEN 'S' THEN 'SEQUENCE' ELSE 'TABLE' END, relname)
FROM pg_class WHERE relnamespace = to_regnamespace('queuebox') AND relkind IN ('r', 'S') AND relpersistence = 'u'
