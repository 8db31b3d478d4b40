-- Counts the parked messages of queue ?1: pending ones, and former heads whose lease had expired
-- when an earlier message was redriven (O7).
-- Indexes: unique (queue_id, name), message_key.
SELECT count(*) FILTER (WHERE m.state = 0),
       count(*) FILTER (WHERE m.state = 1)
FROM ordering_key AS k
CROSS JOIN message AS m
WHERE k.queue_id = ?1 AND m.key_id = k.key_id AND m.stage = 2
