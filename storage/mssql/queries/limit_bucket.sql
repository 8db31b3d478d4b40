-- Stores the state of a queue's max_claims_per_second token bucket after a claim (L2). The caller
-- has locked the row.
-- Index: claim_limit_queue.
UPDATE queuebox.claim_limit SET rate = @rate, full_ns = @full_ns WHERE queue_id = @queue_id;
SELECT @@ROWCOUNT AS changed;
