-- Removes a batch of a deleted queue's rows from the dead table.
-- Index: dead_queue.
DELETE FROM dead WHERE id IN (SELECT id FROM dead WHERE queue_id = :queue_id LIMIT :limit)
