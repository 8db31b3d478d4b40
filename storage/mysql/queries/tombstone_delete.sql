-- Removes the tombstone of a deleted queue that has no rows left.
-- Index: primary key.
DELETE FROM deleted_queue WHERE queue_id = :queue_id
