-- Returns up to :limit live message ids of a queue. If there are more, ListMessages scans the table
-- instead.
-- Indexes: message_ready, message_delayed, message_key.
SELECT id FROM message INDEXED BY message_ready WHERE queue_id = :queue_id AND stage = 0
UNION ALL
SELECT id FROM message INDEXED BY message_delayed WHERE queue_id = :queue_id AND stage = 1
UNION ALL
SELECT m.id FROM ordering_key AS k CROSS JOIN message AS m ON m.key_id = k.key_id WHERE k.queue_id = :queue_id AND m.stage = 2
LIMIT :limit
