-- Removes the tombstone of a deleted queue that has no rows left.
-- Index: primary key.
DELETE FROM queuebox.deleted_queue WHERE queue_id = @queue_id;
SELECT @@ROWCOUNT AS changed;
