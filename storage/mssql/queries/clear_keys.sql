-- Removes a batch of a deleted queue's rows from the idempotency_key table.
-- Index: primary key.
DELETE TOP (@limit) t FROM queuebox.idempotency_key AS t WITH (ROWLOCK, FORCESEEK, INDEX (idempotency_key_name)) WHERE t.queue_id = @queue_id;
SELECT @@ROWCOUNT AS changed;
