-- Returns the next page of queue ids to count.
-- Index: primary key.
SELECT id FROM queue WHERE id > ?1 ORDER BY id LIMIT ?2
