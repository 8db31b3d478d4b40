-- Inspects the schema and the database. These statements are not templates.

-- name: catalog
-- Lists the objects in the file. SQLite cannot drop a primary key, so the query lists one for
-- every table that exists.
SELECT type || ' ' || name AS name FROM sqlite_schema
UNION ALL
SELECT 'primary key of ' || name FROM sqlite_schema WHERE type = 'table'

-- name: objects
-- Lists the objects in the file, except SQLite's own. Like SQLite's comparison of names, lower
-- folds only ASCII letters.
SELECT type, name, lower(name) FROM sqlite_schema WHERE name NOT GLOB 'sqlite_*' ORDER BY name

-- name: columns
-- Lists the columns of the ordinary tables in the file.
SELECT 'column ' || t.name || '.' || c.name
FROM sqlite_schema AS t, pragma_table_xinfo(t.name) AS c WHERE t.type = 'table' AND t.rootpage > 0

-- name: counters
-- Returns a name and a repair statement if message_sequence is behind the stored ids. The
-- other counters use AUTOINCREMENT, which never returns an id below an existing row's.
-- Indexes: primary keys.
SELECT 'message_sequence', 'UPDATE message_sequence SET last = max(last, ' || used.id || ');'
FROM message_sequence AS s, (
    SELECT max(id) AS id FROM (
        SELECT max(id) AS id FROM message UNION ALL SELECT max(id) FROM completed UNION ALL SELECT max(id) FROM dead
    )
) AS used
WHERE s.last < used.id
