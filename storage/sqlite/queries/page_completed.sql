-- Returns the lowest id that the next ListMessages scan should read. It skips :rows messages of any
-- queue, going down from id :last. Returns no row if it reaches the start of the table.
-- Index: primary key.
SELECT id FROM completed WHERE id <= :last ORDER BY id DESC LIMIT 1 OFFSET :rows
