-- Moves up to ?2 messages of queue ?1 to the ready set if their delay has elapsed by time ?4,
-- earliest first. ?3 is a JSON object that maps each priority to its scan cursor. A ready time that
-- precedes the cursor is advanced to the cursor, so that the claim scan does not skip the message.
-- Index: message_delayed.
UPDATE message
SET stage = 0, ready_time = max(ready_time, coalesce((SELECT h.value FROM json_each(?3) AS h WHERE h.key = CAST(message.priority AS TEXT)), ready_time))
WHERE id IN (
    SELECT id FROM message
    WHERE queue_id = ?1 AND stage = 1 AND ready_time <= ?4
    ORDER BY ready_time
    LIMIT ?2)
