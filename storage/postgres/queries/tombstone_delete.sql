-- Removes the tombstone of a deleted queue that has no rows left.
-- Index: primary key.
DELETE FROM queuebox.deleted_queue t WHERE t.queue_id = $1::bigint
