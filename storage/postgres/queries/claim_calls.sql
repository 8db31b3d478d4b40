-- Finds earlier claim calls on queue $1 that used any of the claim ids $2 (C14).
-- Index: claim_call_pkey.
SELECT c.claim_id, c.worker_id
FROM queuebox.claim_call c
WHERE c.queue_id = $1 AND c.claim_id = ANY ($2::uuid[])
