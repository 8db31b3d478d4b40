-- Records the follow-ups $4 of a message that this transaction completed (S10). The finish time $3
-- selects the partition.
-- Index: completed_position.
UPDATE queuebox.completed c
SET follow_ups = $4::bigint[]
WHERE c.queue_id = $1::bigint AND c.position = $2::bigint AND c.finish_time = $3::timestamptz
