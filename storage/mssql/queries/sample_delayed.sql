-- Returns a queue's first delayed messages, including those whose delay has ended. Takes no locks.
-- Index: message_delayed.
-- The result may include uncommitted changes.
SELECT TOP (@limit) {{sample_columns}}
FROM queuebox.message AS m WITH (NOLOCK, INDEX (message_delayed))
WHERE m.queue_id = @queue_id AND m.stage = 1
ORDER BY m.ready_time, m.id;
