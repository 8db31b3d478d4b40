-- Returns the next page of queue ids to count.
-- Index: primary key.
SELECT queue_id FROM queue WHERE queue_id > ?1 ORDER BY queue_id LIMIT ?2
