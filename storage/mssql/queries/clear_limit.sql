-- Removes a deleted queue's row from the claim_limit table.
-- Index: primary key.
DELETE FROM queuebox.claim_limit WHERE queue_id = @queue_id;
SELECT @@ROWCOUNT AS changed;
