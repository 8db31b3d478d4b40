-- Returns a queue's messages that are processing or have a settlement mark, so that the caller can
-- count them toward max_in_flight by adding any missing claim_slot rows (L1). The statement scans
-- the queue's whole ready set, but normally runs at most three times after max_in_flight is set
-- (see limit_filled.sql). Takes no locks.
-- Index: message_ready.
SELECT m.id
FROM message AS m FORCE INDEX (message_ready)
WHERE m.queue_id = :queue_id AND m.stage = 0 AND m.state IN (1, 3)
