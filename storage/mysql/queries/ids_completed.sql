-- Returns up to :limit completed message ids of a queue. If there are more, ListMessages scans the
-- table instead. Takes no locks.
-- Index: completed_finish.
SELECT m.id
FROM completed AS m FORCE INDEX (completed_finish)
WHERE m.queue_id = :queue_id
LIMIT :limit
