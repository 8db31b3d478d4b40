-- Returns a queue's first ready or leased messages in claim order, starting at the given priority.
-- Takes no locks.
-- Index: message_ready.
-- The result may include uncommitted changes.
SELECT TOP (@limit) {{sample_columns}}
FROM queuebox.message AS m WITH (NOLOCK, INDEX (message_ready))
WHERE m.queue_id = @queue_id AND m.stage = 0 AND m.neg_priority >= @neg_priority
ORDER BY m.neg_priority, m.ready_time, m.id;
