-- Returns a queue's messages that are processing or have a settlement mark, so that the caller can
-- count them toward max_in_flight by adding any missing claim_slot rows (L1). It scans the whole
-- ready set, but runs only on the schedule in limit_filled.sql. Takes no locks. The result may
-- include claims that later roll back. The next claim treats their claim_slot rows as free.
-- Index: message_ready.
SELECT m.id
FROM queuebox.message AS m WITH (NOLOCK, INDEX (message_ready))
WHERE m.queue_id = @queue_id AND m.stage = 0 AND m.state IN (1, 3);
