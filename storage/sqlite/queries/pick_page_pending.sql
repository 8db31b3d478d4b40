-- Returns the ids of up to :limit live messages after id :after, for Purge. It does not filter by
-- queue, so that the limit bounds the rows scanned.
-- Index: primary key.
SELECT id FROM message WHERE id > :after ORDER BY id LIMIT :limit
