-- Reports whether the queue has a message parked behind the head of its ordering key. The result is
-- only diagnostic, so the scan stops after 1,000 keys.
-- Indexes: ordering_key_name_key, message_parked.
SELECT EXISTS (
    SELECT 1
    FROM (SELECT k.key_id FROM queuebox.ordering_key k WHERE k.queue_id = $1::bigint LIMIT 1000) k
    CROSS JOIN LATERAL (
        SELECT 1 FROM queuebox.message m WHERE m.key_id = k.key_id AND m.stage = 2 LIMIT 1
    ) m
)
