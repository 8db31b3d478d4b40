-- Reports whether the queue has a message parked behind the head of its ordering key. The result is
-- only diagnostic, so the scan stops after 1,000 ordering keys.
-- Indexes: ordering_key_name, message_key.
SELECT CAST(CASE WHEN EXISTS (
    SELECT 1
    FROM (SELECT TOP (1000) k.key_id FROM queuebox.ordering_key AS k WITH (NOLOCK)
        WHERE k.queue_id = @queue_id ORDER BY k.name) AS sampled
    INNER LOOP JOIN queuebox.message AS m WITH (NOLOCK, FORCESEEK, INDEX (message_key))
        ON m.key_id = sampled.key_id AND m.key_id IS NOT NULL AND m.stage = 2
) THEN 1 ELSE 0 END AS bit) AS blocked
