-- Removes a batch of a deleted queue's rows from the dead table.
-- Index: dead_queue.
DELETE t FROM (SELECT id FROM dead FORCE INDEX (dead_queue) WHERE queue_id = :queue_id LIMIT :limit) AS j
STRAIGHT_JOIN dead AS t FORCE INDEX (PRIMARY) ON t.id = j.id
