-- Removes a batch of a deleted queue's rows from the settlement table.
-- Index: settlement_time.
DELETE t FROM (SELECT id, token FROM settlement FORCE INDEX (settlement_time) WHERE queue_id = :queue_id LIMIT :limit) AS j
STRAIGHT_JOIN settlement AS t FORCE INDEX (PRIMARY) ON t.id = j.id AND t.token = j.token
