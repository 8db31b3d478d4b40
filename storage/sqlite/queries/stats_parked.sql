-- Counts the parked messages of queue ?1 in two groups: pending messages and those with an expired
-- lease. The latter were heads of their ordering keys until an older, redriven message replaced
-- them (O7).
-- Indexes: unique (queue_id, name), message_key.
SELECT count(*) FILTER (WHERE m.state = 0),
       count(*) FILTER (WHERE m.state = 1)
FROM ordering_key AS k
CROSS JOIN message AS m
WHERE k.queue_id = ?1 AND m.key_id = k.key_id AND m.stage = 2
