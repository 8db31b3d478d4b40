-- Returns the ids of a queue's next @limit dead or cancelled messages after id @after. It may read
-- uncommitted rows, so the caller rechecks the result.
-- Index: dead_queue.
SELECT TOP (@limit) m.id FROM queuebox.dead AS m WITH (NOLOCK, INDEX (dead_queue))
WHERE m.queue_id = @queue_id AND m.id > @after ORDER BY m.id
