-- Removes a queue from deleted_queue after maintenance has removed all its other rows.
-- Index: primary key.
DELETE FROM queuebox.deleted_queue t WHERE t.queue_id = $1::bigint
