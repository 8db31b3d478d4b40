-- Reports whether the queue has a message parked behind the head of its ordering key. The result is
-- only diagnostic, so the scan stops after 1,000 keys.
-- Indexes: unique (queue_id, name), message_key.
SELECT EXISTS (
    SELECT 1 FROM (SELECT key_id FROM ordering_key WHERE queue_id = :queue_id LIMIT 1000) AS sampled
    CROSS JOIN message AS m
    WHERE m.key_id = sampled.key_id AND m.stage = 2
)
