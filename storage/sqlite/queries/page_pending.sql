-- Returns the next ?2 live positions after ?1. It does not filter by queue, so that the limit
-- bounds the rows scanned.
-- Index: primary key.
SELECT position FROM message WHERE position > ?1 ORDER BY position LIMIT ?2
