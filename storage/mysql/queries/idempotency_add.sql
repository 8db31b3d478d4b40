-- Inserts idempotency keys that the caller found to be unused. The statement violates the primary
-- key if another transaction has inserted one of them in the meantime.
INSERT INTO idempotency_key (queue_id, name, position, create_time, content_hash)
SELECT j.queue_id, j.name, j.position, {{now}}, FROM_BASE64(j.content_hash)
FROM JSON_TABLE(:list, '$[*]' COLUMNS (queue_id BIGINT PATH '$[0]', name VARCHAR(255) CHARACTER SET utf8mb4 PATH '$[1]', position BIGINT PATH '$[2]',
    content_hash VARCHAR(64) CHARACTER SET utf8mb4 PATH '$[3]')) AS j
