-- Inspects the schema and the database. These statements are not templates.

-- name: server
-- Returns the server and database properties that Open checks. The current database is always
-- visible in sys.databases. It is matched by name because DB_ID() can differ from database_id on
-- Azure SQL. Babelfish is recognized by its own property, because its @@VERSION is configurable.
SELECT CAST(SERVERPROPERTY('EngineEdition') AS int) AS edition,
    CAST(SERVERPROPERTY('ProductVersion') AS nvarchar(128)) AS product,
    CASE WHEN SERVERPROPERTY('Babelfish') IS NULL THEN @@VERSION ELSE N'Babelfish' END AS version,
    CAST(d.compatibility_level AS int) AS compatibility,
    CAST(d.delayed_durability AS int) AS delayed_durability,
    CAST(CASE WHEN CAST(DATABASEPROPERTYEX(DB_NAME(), 'Updateability') AS nvarchar(128)) = N'READ_ONLY' THEN 1 ELSE 0 END AS bit) AS read_only,
    @@OPTIONS AS options,
    CAST(CASE WHEN d.snapshot_isolation_state = 1 OR d.is_read_committed_snapshot_on = 1 THEN 1 ELSE 0 END AS bit) AS row_versioning
FROM sys.databases AS d
WHERE d.name = DB_NAME()

-- name: writable
-- Returns READ_ONLY for a read-only database or a secondary replica, and READ_WRITE otherwise.
SELECT COALESCE(CAST(DATABASEPROPERTYEX(DB_NAME(), 'Updateability') AS nvarchar(128)), N'') AS updateability

-- name: catalog
-- Lists the objects in the schema. A login sees a procedure only if it has a permission on it.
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

-- name: columns
-- Lists the columns of the tables in the schema.
SELECT N'column ' + t.name + N'.' + c.name AS name
FROM sys.tables AS t WITH (NOLOCK) JOIN sys.columns AS c WITH (NOLOCK) ON c.object_id = t.object_id
WHERE t.schema_id = SCHEMA_ID(N'queuebox')

-- name: counters
-- Returns a name and repair statements for each identity column that is behind the stored ids.
-- The rows are read before the counters, so that a concurrent insert cannot cause a false report.
--
-- Neither repair can lower a counter. DBCC CHECKIDENT without a value only raises it to the table's
-- highest id. Message ids must also exceed those of finished messages, which are in other tables.
-- The repair for the message table therefore inserts and deletes a row with a higher id.
--
-- Indexes: primary keys.
DECLARE @message bigint;
DECLARE @key bigint;
DECLARE @incoming bigint;
DECLARE @marked bigint;
SELECT @message = MAX(m.id) FROM (
    SELECT MAX(id) AS id FROM queuebox.message WITH (NOLOCK)
    UNION ALL SELECT MAX(id) FROM queuebox.completed WITH (NOLOCK)
    UNION ALL SELECT MAX(id) FROM queuebox.dead WITH (NOLOCK)
) AS m
WHERE m.id IS NOT NULL;
SELECT @key = MAX(key_id) FROM queuebox.ordering_key WITH (NOLOCK);
SELECT @incoming = MAX(id) FROM queuebox.incoming WITH (NOLOCK);
SELECT @marked = MAX(seq) FROM queuebox.marked WITH (NOLOCK);
SELECT u.name, CASE WHEN u.name = N'queuebox.message' THEN CONCAT(
        N'BEGIN TRANSACTION; SET IDENTITY_INSERT queuebox.message ON; ',
        N'INSERT INTO queuebox.message (id, queue_id, stage, neg_priority, ready_time, create_time, max_attempts, ',
        N'payload_bytes, wire_bytes, idempotency_key, payload) VALUES (', u.id + 1000000,
        N', 0, 2, 0, SYSUTCDATETIME(), SYSUTCDATETIME(), 0, 0, 0, 0x, 0x); ',
        N'DELETE FROM queuebox.message WHERE queue_id = 0 AND id = ', u.id + 1000000,
        N'; SET IDENTITY_INSERT queuebox.message OFF; COMMIT;')
    ELSE CONCAT(N'DBCC CHECKIDENT (''', u.name, N''', RESEED) WITH NO_INFOMSGS;') END AS repair
FROM (VALUES (N'queuebox.message', @message), (N'queuebox.ordering_key', @key),
    (N'queuebox.incoming', @incoming), (N'queuebox.marked', @marked)) AS u (name, id)
INNER JOIN sys.identity_columns AS c WITH (NOLOCK) ON c.object_id = OBJECT_ID(u.name)
WHERE u.id > COALESCE(CAST(c.last_value AS bigint), 0)

-- name: grants
-- Reports the permissions that this user lacks. See "Privileges" in docs/reference/sqlserver.md.
SELECT N'fault', CONCAT(N'the user lacks ', p.name, N' on queuebox.', t.name), N'grant it as the owner',
    CONCAT(N'GRANT ', p.name, N' ON queuebox.', t.name, N' TO ', QUOTENAME(USER_NAME()), N';')
FROM (SELECT s.schema_id, s.name COLLATE DATABASE_DEFAULT AS name FROM sys.tables AS s WITH (NOLOCK)) AS t
CROSS JOIN (VALUES (N'SELECT'), (N'INSERT'), (N'UPDATE'), (N'DELETE'), (N'ALTER')) AS p (name)
WHERE t.schema_id = SCHEMA_ID(N'queuebox')
  AND (t.name <> N'queuebox_version' OR p.name = N'SELECT') AND (p.name <> N'ALTER' OR t.name = N'message')
  AND HAS_PERMS_BY_NAME(N'queuebox.' + t.name, N'OBJECT', p.name) = 0

-- name: headroom
-- Returns the name, value and current use of the connection limit. It requires VIEW SERVER STATE.
SELECT N'user connections', @@MAX_CONNECTIONS, COUNT(*) FROM sys.dm_exec_connections

-- name: replication
-- Reports availability replicas that commits do not wait for. It requires VIEW SERVER STATE.
SELECT N'warning', N'a secondary replica is not synchronized, so a failover to it can lose acknowledged writes',
    N'use AVAILABILITY_MODE = SYNCHRONOUS_COMMIT, or accept that loss', N''
WHERE EXISTS (SELECT 1 FROM sys.dm_hadr_database_replica_states AS r
    WHERE r.database_id = DB_ID() AND r.is_local = 0 AND r.synchronization_state <> 2)

-- name: snapshots
-- Reports old transactions, which retain log records and row versions. It requires VIEW SERVER
-- STATE. transaction_begin_time is in the local time of the server.
SELECT N'warning', CONCAT(N'the transaction of session ', s.session_id, N' has been open for more than 5 minutes'),
    N'end it if it is not needed', CONCAT(N'KILL ', s.session_id, N';')
FROM sys.dm_tran_session_transactions AS s
JOIN sys.dm_tran_active_transactions AS a ON a.transaction_id = s.transaction_id
JOIN sys.dm_tran_database_transactions AS d ON d.transaction_id = s.transaction_id
WHERE d.database_id = DB_ID() AND a.transaction_begin_time < DATEADD(minute, -5, GETDATE())
