-- Returns a queue's retention settings and the current database time.
-- Index: primary key.
SELECT q.completed_retention_us, q.dead_retention_us, {{now}} AS now
FROM queuebox.queue AS q
WHERE q.queue_id = @queue_id;
