-- Returns the boundary of a ListMessages scan: the id :rows rows below :last, counting all queues.
-- Returns no row on the last page.
-- Index: primary key.
SELECT id FROM completed WHERE id <= :last ORDER BY id DESC LIMIT 1 OFFSET :rows
