-- Assigns each listed idempotency key to a new message, because the message that last used the key
-- has been deleted or its retention period has ended (E5). The caller has locked the keys.
-- Index: primary key.
UPDATE JSON_TABLE(:list, '$[*]' COLUMNS (queue_id BIGINT PATH '$[0]', name VARCHAR(255) CHARACTER SET utf8mb4 PATH '$[1]', position BIGINT PATH '$[2]',
    content_hash VARCHAR(64) CHARACTER SET utf8mb4 PATH '$[3]')) AS j
STRAIGHT_JOIN idempotency_key AS k FORCE INDEX (PRIMARY) ON k.queue_id = j.queue_id AND k.name = j.name
SET k.position = j.position, k.content_hash = FROM_BASE64(j.content_hash), k.create_time = {{now}}
