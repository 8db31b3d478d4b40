-- Returns the earliest ready time among the delayed messages of queue ?1.
-- Index: message_delayed.
SELECT ready_time FROM message WHERE queue_id = ?1 AND stage = 1 ORDER BY ready_time LIMIT 1
