-- Counts the queues so that CreateQueue can enforce the queue limit. The caller has run
-- queue_create_lock.sql.
SELECT COUNT(*) FROM queue AS q
