-- Returns a queue's first ready or leased messages in claim order, starting at the given priority.
-- Takes no locks.
-- Index: message_ready.
SELECT {{sample_columns}}
FROM message AS m
WHERE m.queue_id = :queue_id AND m.stage = 0 AND m.priority <= -:neg_priority
ORDER BY m.priority DESC, m.ready_time, m.id LIMIT :limit
