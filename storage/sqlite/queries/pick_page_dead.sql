-- Returns the ids of up to :limit of a queue's dead or cancelled messages after id :after, for
-- Redrive and Purge.
-- Index: dead_queue.
SELECT id FROM dead WHERE queue_id = :queue_id AND id > :after ORDER BY id LIMIT :limit
