-- Returns up to :limit live message ids of a queue. ListMessages fetches the messages by id if the
-- queue has few of them, and otherwise scans the table. Takes no locks.
-- Index: message_ready.
SELECT m.id
FROM message AS m FORCE INDEX (message_ready)
WHERE m.queue_id = :queue_id
LIMIT :limit
