-- Locks a call and marks it as replayed, after which it cannot be unclaimed (C15). Returns no row
-- if it has already been unclaimed.
-- Index: claim_call_pkey.
UPDATE queuebox.claim_call SET replayed = true
WHERE queue_id = $1 AND claim_id = $2 AND worker_id = $3
RETURNING clock_timestamp()
