-- Returns the highest priority, at most ?2, in the ready set of queue ?1.
-- Index: message_ready.
SELECT priority FROM message
WHERE queue_id = ?1 AND stage = 0 AND priority <= ?2
ORDER BY priority DESC
LIMIT 1
