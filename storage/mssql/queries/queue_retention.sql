-- Returns the next @limit queues with their retention settings and the current database time.
-- Index: primary key.
SELECT TOP (@limit) q.queue_id, q.completed_retention_us, q.dead_retention_us, {{now}} AS now
FROM queuebox.queue AS q
WHERE q.queue_id > @after
ORDER BY q.queue_id;
