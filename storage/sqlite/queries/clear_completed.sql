-- Removes a batch of a deleted queue's rows from the completed table.
-- Index: completed_finish.
DELETE FROM completed WHERE id IN (SELECT id FROM completed WHERE queue_id = :queue_id LIMIT :limit)
