-- Reports whether the queue has a message parked behind the head of its ordering key. The result is
-- only diagnostic, so the scan stops after 1,000 ordering keys.
-- Indexes: ordering_key_name, message_key.
SELECT EXISTS (
    SELECT 1
    FROM (SELECT k.key_id FROM ordering_key AS k FORCE INDEX (ordering_key_name)
        WHERE k.queue_id = :queue_id LIMIT 1000) AS sampled
    STRAIGHT_JOIN message AS m FORCE INDEX (message_key) ON m.key_id = sampled.key_id AND m.stage = 2
)
