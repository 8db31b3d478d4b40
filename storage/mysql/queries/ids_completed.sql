-- Returns up to :limit completed message ids of a queue. ListMessages fetches the messages by id if
-- the queue has few of them, and otherwise scans the table. Takes no locks.
-- Index: completed_finish.
SELECT m.id
FROM completed AS m FORCE INDEX (completed_finish)
WHERE m.queue_id = :queue_id
LIMIT :limit
