-- Returns up to ?1 messages enqueued by client transactions, in commit order (E12).
-- Index: primary key.
SELECT id, queue_id, create_time, delay, available_time, expire_time, priority, max_attempts, idempotency_key,
       ordering_key, wire_bytes, {{content_columns}}, payload
FROM incoming
WHERE refused IS NULL
ORDER BY id
LIMIT ?1
