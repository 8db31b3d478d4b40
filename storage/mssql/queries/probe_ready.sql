-- Returns the ready time of the first claimable message with the given priority, if that time is
-- before @ready_time. A replica runs this periodically to find messages that claims miss because
-- their scans start at a later ready time (W7). The cost grows with the number of rows before that
-- message. Skips locked rows.
-- Index: message_ready.
SELECT TOP (1) m.ready_time
FROM queuebox.message AS m WITH (READPAST, READCOMMITTEDLOCK, ROWLOCK, INDEX (message_ready))
WHERE m.queue_id = @queue_id AND m.stage = 0 AND m.neg_priority = @neg_priority AND m.ready_time < @ready_time
  AND {{claimable}}
ORDER BY m.neg_priority, m.ready_time, m.id
