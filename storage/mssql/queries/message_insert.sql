-- Inserts messages and returns their ids in no particular order. ORDER BY makes the IDENTITY values
-- follow the input order. The payloads are concatenated in @payloads, so that they need no encoding
-- and the statement text is constant.
--
-- The subquery blocks the deletion of the queue until the transaction ends (I3). If the queue is
-- already deleted, the insert violates NOT NULL on queue_id.
-- Index: queue_guard_id.
INSERT INTO queuebox.message (queue_id, stage, neg_priority, ready_time, create_time, expire_time, key_id, max_attempts,
    payload_bytes, wire_bytes, content_type, idempotency_key, attributes, metadata, payload)
OUTPUT inserted.id
SELECT (SELECT g.queue_id FROM queuebox.queue_guard AS g WITH (REPEATABLEREAD, ROWLOCK, FORCESEEK, INDEX (queue_guard_id)) WHERE g.queue_id = j.queue_id),
    j.stage, j.neg_priority, j.ready_time, j.create_time, j.expire_time, j.key_id, j.max_attempts,
    j.payload_bytes, j.wire_bytes, j.content_type, CAST(j.idempotency_key AS varbinary(255)), j.attributes, j.metadata,
    SUBSTRING(@payloads, j.payload_start, j.payload_bytes)
FROM OPENJSON(@list) WITH (i int '$[0]', queue_id bigint '$[1]', stage tinyint '$[2]', neg_priority bigint '$[3]',
    ready_time datetime2(6) '$[4]', create_time datetime2(6) '$[5]', expire_time datetime2(6) '$[6]',
    key_id bigint '$[7]', max_attempts int '$[8]', payload_start bigint '$[9]', payload_bytes int '$[10]',
    wire_bytes bigint '$[11]', content_type nvarchar(255) '$[12]', idempotency_key varbinary(max) '$[13]',
    attributes nvarchar(max) '$[14]',
    metadata nvarchar(max) '$[15]') AS j
ORDER BY j.i;
