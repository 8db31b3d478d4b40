-- Returns the next neg_priority that occurs in a queue's ready set.
-- Index: message_ready.
SELECT TOP (1) m.neg_priority
FROM queuebox.message AS m WITH (READPAST, READCOMMITTEDLOCK, ROWLOCK, INDEX (message_ready))
WHERE m.queue_id = @queue_id AND m.stage = 0 AND m.neg_priority >= @neg_priority
ORDER BY m.neg_priority
