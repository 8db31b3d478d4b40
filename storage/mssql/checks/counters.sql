-- Returns a name and repair statements for each identity column that is behind the stored ids (I5).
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
        N'payload_bytes, wire_bytes, content_type, idempotency_key, payload) VALUES (', u.id + 1000000,
        N', 0, 2, 0, SYSUTCDATETIME(), SYSUTCDATETIME(), 0, 0, 0, SPACE(0), 0x, 0x); ',
        N'DELETE FROM queuebox.message WHERE queue_id = 0 AND id = ', u.id + 1000000,
        N'; SET IDENTITY_INSERT queuebox.message OFF; COMMIT;')
    ELSE CONCAT(N'DBCC CHECKIDENT (''', u.name, N''', RESEED) WITH NO_INFOMSGS;') END AS repair
FROM (VALUES (N'queuebox.message', @message), (N'queuebox.ordering_key', @key),
    (N'queuebox.incoming', @incoming), (N'queuebox.marked', @marked)) AS u (name, id)
INNER JOIN sys.identity_columns AS c WITH (NOLOCK) ON c.object_id = OBJECT_ID(u.name)
WHERE u.id > COALESCE(CAST(c.last_value AS bigint), 0)
