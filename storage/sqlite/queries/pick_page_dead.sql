-- Returns the next :limit dead or cancelled ids after :after in one queue.
-- Index: dead_queue.
SELECT id FROM dead WHERE queue_id = :queue_id AND id > :after ORDER BY id LIMIT :limit
