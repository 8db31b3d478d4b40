-- Returns whether a queue has an unfinished or dead message.
-- Indexes: message_ready, message_delayed, message_key, dead_finish.
SELECT EXISTS (SELECT 1 FROM message INDEXED BY message_ready WHERE queue_id = :queue_id AND stage = 0)
    OR EXISTS (SELECT 1 FROM message INDEXED BY message_delayed WHERE queue_id = :queue_id AND stage = 1)
    OR EXISTS (SELECT 1 FROM ordering_key AS k CROSS JOIN message AS m ON m.key_id = k.key_id WHERE k.queue_id = :queue_id)
    OR EXISTS (SELECT 1 FROM dead INDEXED BY dead_finish WHERE queue_id = :queue_id AND state = 4)
