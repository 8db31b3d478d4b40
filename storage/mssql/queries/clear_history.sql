-- Removes a batch of a deleted queue's rows from the settlement table.
-- Index: settlement_time.
DELETE TOP (@limit) t FROM queuebox.settlement AS t WITH (ROWLOCK, FORCESEEK, INDEX (settlement_time)) WHERE t.queue_id = @queue_id;
SELECT @@ROWCOUNT AS changed;
