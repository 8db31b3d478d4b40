-- Creates the row that holds the state of a queue's concurrency and rate limits, if it does not
-- exist.
-- Index: primary key.
INSERT INTO claim_limit (queue_id, in_flight, set_time, fill_time)
VALUES (:queue_id, :in_flight, {{now}}, {{now}})
ON DUPLICATE KEY UPDATE queue_id = claim_limit.queue_id
