-- Returns a queue's messages that are processing or have a settlement mark, so that the caller can
-- add their missing claim_slot rows (L1). It scans the whole ready set, but runs only three times
-- after max_in_flight is set. Takes no locks. It may include uncommitted claims; the next claim
-- frees any surplus slot.
-- Index: message_ready.
SELECT m.id
FROM queuebox.message AS m WITH (NOLOCK, INDEX (message_ready))
WHERE m.queue_id = @queue_id AND m.stage = 0 AND m.state IN (1, 3);
