-- Counts the queues so that CreateQueue can enforce the maximum number of queues. The caller has
-- run queue_create_lock.sql.
-- Index: queue_name.
SELECT COUNT(*) FROM queuebox.queue AS q;
