-- Lists the objects in the schema (D7). A login sees a procedure only if it has a permission on it.
-- The extra row "hidden procedure" warns that the login may not see every procedure.
-- NOLOCK avoids waiting for the uncommitted schema changes of other applications.
SELECT CASE o.type WHEN 'U' THEN N'table ' WHEN 'P' THEN N'procedure ' WHEN 'SO' THEN N'sequence '
    WHEN 'TR' THEN N'trigger ' ELSE N'function ' END + o.name AS name
FROM sys.objects AS o WITH (NOLOCK)
WHERE o.schema_id = SCHEMA_ID(N'queuebox') AND o.type IN ('U', 'P', 'SO', 'TR', 'FN', 'IF', 'TF')
UNION ALL
SELECT CASE WHEN i.is_primary_key = 1 THEN N'primary key of ' + t.name ELSE N'index ' + i.name END
FROM sys.tables AS t WITH (NOLOCK) JOIN sys.indexes AS i WITH (NOLOCK) ON i.object_id = t.object_id
WHERE t.schema_id = SCHEMA_ID(N'queuebox') AND i.index_id > 0 AND i.is_disabled = 0
UNION ALL
SELECT N'hidden procedure' WHERE COALESCE(HAS_PERMS_BY_NAME(N'queuebox', N'SCHEMA', N'VIEW DEFINITION'), 0) = 0
