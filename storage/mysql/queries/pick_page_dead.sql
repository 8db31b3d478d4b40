-- Returns the ids of a queue's next :limit dead or cancelled messages after id :after.
-- Index: dead_queue.
SELECT m.id FROM dead AS m FORCE INDEX (dead_queue)
WHERE m.queue_id = :queue_id AND m.id > :after ORDER BY m.id LIMIT :limit
