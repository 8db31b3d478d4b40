-- Returns the next :limit completed ids after :after. It does not filter by queue, so that the
-- limit bounds the rows scanned.
-- Index: primary key.
SELECT id FROM completed WHERE id > :after ORDER BY id LIMIT :limit
