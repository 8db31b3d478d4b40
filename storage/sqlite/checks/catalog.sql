-- Lists the objects in the file (D7). SQLite cannot drop a primary key, so the query lists one for
-- every table that exists.
SELECT type || ' ' || name FROM sqlite_schema
UNION ALL
SELECT 'primary key of ' || name FROM sqlite_schema WHERE type = 'table'
