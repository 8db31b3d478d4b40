-- Locks the claim_limit row of queue $1, which serializes its claims across replicas.
-- Index: claim_limit_pkey.
SELECT l.queue_id FROM queuebox.claim_limit l WHERE l.queue_id = $1::bigint FOR UPDATE
