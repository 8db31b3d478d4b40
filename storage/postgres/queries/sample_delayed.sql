-- Returns a queue's first delayed messages, including those whose delay has ended. Takes no locks.
-- Index: message_delayed.
SELECT {{sample_columns}}
FROM queuebox.message m
WHERE m.queue_id = $1::bigint AND m.stage = 1
ORDER BY m.ready_time, m.position LIMIT $2::bigint
