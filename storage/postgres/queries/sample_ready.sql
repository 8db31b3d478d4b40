-- Returns a queue's first ready or leased messages in claim order, starting at the given priority.
-- Takes no locks.
-- Index: message_ready.
SELECT {{sample_columns}}
FROM queuebox.message m
WHERE m.queue_id = $1::bigint AND m.stage = 0 AND m.priority <= $2::integer
ORDER BY m.priority DESC, m.ready_time, m.position LIMIT $3::bigint
