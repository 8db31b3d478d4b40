-- Removes a batch of a deleted queue's rows from the settlement table.
-- Index: settlement_time.
DELETE FROM settlement WHERE (id, token) IN (SELECT id, token FROM settlement WHERE queue_id = :queue_id LIMIT :limit)
