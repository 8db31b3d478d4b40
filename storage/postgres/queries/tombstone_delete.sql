-- Removes a queue from deleted_queue after queue_clear.sql has deleted the queue's rows.
-- Index: primary key.
DELETE FROM queuebox.deleted_queue t WHERE t.queue_id = $1::bigint
