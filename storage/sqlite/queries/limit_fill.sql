-- Creates slots for leases that were granted before max_in_flight was set (L1).
-- Index: message_ready.
INSERT OR IGNORE INTO claim_slot (queue_id, position)
SELECT queue_id, position FROM message
WHERE queue_id = ?1 AND stage = 0 AND state IN (1, 3)
