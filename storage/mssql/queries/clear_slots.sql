-- Removes a batch of a deleted queue's rows from the claim_slot table.
-- Index: primary key.
DELETE TOP (@limit) t FROM queuebox.claim_slot AS t WITH (ROWLOCK, FORCESEEK, INDEX (claim_slot_number)) WHERE t.queue_id = @queue_id;
SELECT @@ROWCOUNT AS changed;
