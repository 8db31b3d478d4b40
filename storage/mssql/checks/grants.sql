-- Reports the permissions that this user lacks. See "Privileges" in docs/reference/sqlserver.md.
SELECT N'fault', CONCAT(N'the user lacks ', p.name, N' on queuebox.', t.name), N'grant it as the owner',
    CONCAT(N'GRANT ', p.name, N' ON queuebox.', t.name, N' TO ', QUOTENAME(USER_NAME()), N';')
FROM (SELECT s.schema_id, s.name COLLATE DATABASE_DEFAULT AS name FROM sys.tables AS s WITH (NOLOCK)) AS t
CROSS JOIN (VALUES (N'SELECT'), (N'INSERT'), (N'UPDATE'), (N'DELETE'), (N'ALTER')) AS p (name)
WHERE t.schema_id = SCHEMA_ID(N'queuebox')
  AND (t.name <> N'goose_db_version' OR p.name = N'SELECT') AND (p.name <> N'ALTER' OR t.name = N'message')
  AND HAS_PERMS_BY_NAME(N'queuebox.' + t.name, N'OBJECT', p.name) = 0
