-- Deletes a queue's name and settings.
-- Index: primary key.
DELETE FROM queuebox.queue WHERE queue_id = @queue_id;
SELECT @@ROWCOUNT AS changed;
