-- Lists the columns of the ordinary tables in the file (D7).
SELECT 'column ' || t.name || '.' || c.name
FROM sqlite_schema AS t, pragma_table_xinfo(t.name) AS c WHERE t.type = 'table' AND t.rootpage > 0
