-- Returns the earliest ready time among messages whose delay has not yet elapsed.
-- Index: message_delayed.
SELECT m.ready_time FROM message AS m FORCE INDEX (message_delayed)
WHERE m.queue_id = :queue_id AND m.stage = 1 AND m.ready_time > :now
ORDER BY m.ready_time, m.id
LIMIT 1
