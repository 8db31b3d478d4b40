-- Locks a claim_call row and marks it as replayed, after which its messages cannot be unclaimed
-- (C15). Returns no row if they have already been unclaimed.
-- Index: claim_call_pkey.
UPDATE queuebox.claim_call SET replayed = true
WHERE queue_id = $1 AND claim_id = $2 AND worker_id = $3
RETURNING clock_timestamp()
