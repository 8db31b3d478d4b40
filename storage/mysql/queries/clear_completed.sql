-- Removes a batch of a deleted queue's rows from the completed table.
-- Index: completed_finish.
DELETE t FROM (SELECT id FROM completed FORCE INDEX (completed_finish) WHERE queue_id = :queue_id LIMIT :limit) AS j
STRAIGHT_JOIN completed AS t FORCE INDEX (PRIMARY) ON t.id = j.id
