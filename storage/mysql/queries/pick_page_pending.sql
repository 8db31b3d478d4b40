-- Returns the ids of the next :limit live messages after id :after. It does not filter by queue, so
-- that the limit bounds the rows scanned.
-- Index: primary key.
SELECT m.id FROM message AS m FORCE INDEX (PRIMARY) WHERE m.id > :after ORDER BY m.id LIMIT :limit
