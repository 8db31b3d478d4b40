-- Lists the columns of the tables in the schema (D7).
SELECT N'column ' + t.name + N'.' + c.name AS name
FROM sys.tables AS t WITH (NOLOCK) JOIN sys.columns AS c WITH (NOLOCK) ON c.object_id = t.object_id
WHERE t.schema_id = SCHEMA_ID(N'queuebox')
