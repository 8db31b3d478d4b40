-- Counts the queues so that CreateQueue can enforce the maximum number of queues. The caller has
-- run queue_create_lock.sql.
SELECT COUNT(*) FROM queue AS q
