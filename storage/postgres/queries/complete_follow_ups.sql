-- Records the follow-ups $3 of a message that this transaction completed (S10).
-- Index: completed_pkey.
UPDATE queuebox.completed c
SET follow_ups = $3::bigint[]
WHERE c.queue_id = $1::bigint AND c.position = $2::bigint
