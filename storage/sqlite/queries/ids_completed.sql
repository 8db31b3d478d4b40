-- Returns up to :limit completed message ids of a queue. If there are more, ListMessages scans the
-- table instead.
-- Index: completed_finish.
SELECT id FROM completed WHERE queue_id = :queue_id LIMIT :limit
