-- Moves up to ?2 delayed messages of queue ?1 that are due at time ?4 to the ready set, earliest
-- first. ?3 is a JSON object that maps each priority to its scan cursor. A ready time before the
-- cursor is raised to it, so that the scan finds the message.
-- Index: message_delayed.
UPDATE message
SET stage = 0, ready_time = max(ready_time, coalesce((SELECT h.value FROM json_each(?3) AS h WHERE h.key = CAST(message.priority AS TEXT)), ready_time))
WHERE id IN (
    SELECT id FROM message
    WHERE queue_id = ?1 AND stage = 1 AND ready_time <= ?4
    ORDER BY ready_time
    LIMIT ?2)
