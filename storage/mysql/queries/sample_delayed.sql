-- Returns a queue's first delayed messages, including those whose delay has ended. Takes no locks.
-- Index: message_delayed.
SELECT {{sample_columns}}
FROM message AS m FORCE INDEX (message_delayed)
WHERE m.queue_id = :queue_id AND m.stage = 1
ORDER BY m.ready_time, m.id LIMIT :limit
