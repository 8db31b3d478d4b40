-- Removes a queue from deleted_queue after maintenance has removed all its other rows.
-- Index: primary key.
DELETE FROM queuebox.deleted_queue WHERE queue_id = @queue_id;
SELECT @@ROWCOUNT AS changed;
