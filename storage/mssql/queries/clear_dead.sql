-- Removes a batch of a deleted queue's rows from the dead table.
-- Index: dead_queue.
DELETE TOP (@limit) t FROM queuebox.dead AS t WITH (ROWLOCK, FORCESEEK, INDEX (dead_queue)) WHERE t.queue_id = @queue_id;
SELECT @@ROWCOUNT AS changed;
