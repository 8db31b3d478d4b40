-- Returns the earliest ready time among messages whose delay has not yet elapsed. Skips locked
-- rows.
-- Index: message_delayed.
SELECT TOP (1) m.ready_time
FROM queuebox.message AS m WITH (READPAST, READCOMMITTEDLOCK, ROWLOCK, INDEX (message_delayed))
WHERE m.queue_id = @queue_id AND m.stage = 1 AND m.ready_time > @now
ORDER BY m.ready_time, m.id
