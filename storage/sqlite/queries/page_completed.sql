-- Returns the lower bound of the next id range that ListMessages reads: the id that is :rows rows
-- below id :last, counting messages of all queues. Returns no row if too few messages remain.
-- Index: primary key.
SELECT id FROM completed WHERE id <= :last ORDER BY id DESC LIMIT 1 OFFSET :rows
