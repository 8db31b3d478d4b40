-- Removes a batch of a deleted queue's rows from the completed table.
-- Index: completed_finish.
DELETE TOP (@limit) t FROM queuebox.completed AS t WITH (ROWLOCK, FORCESEEK, INDEX (completed_finish)) WHERE t.queue_id = @queue_id;
SELECT @@ROWCOUNT AS changed;
