-- Returns up to :limit live message ids of a queue. If there are more, ListMessages scans the table
-- instead. Takes no locks.
-- Index: message_ready.
SELECT m.id
FROM message AS m FORCE INDEX (message_ready)
WHERE m.queue_id = :queue_id
LIMIT :limit
