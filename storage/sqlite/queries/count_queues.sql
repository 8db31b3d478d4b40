-- Returns up to ?2 queue ids greater than ?1, for Count. A negative limit returns them all.
-- Index: primary key.
SELECT queue_id FROM queue WHERE queue_id > ?1 ORDER BY queue_id LIMIT ?2
