-- Returns the recorded Claim request with claim id ?2 on queue ?1.
-- Index: unique (queue_id, claim_id).
SELECT id, worker_id, replayed, held FROM claim_call WHERE queue_id = ?1 AND claim_id = ?2
