-- Returns the first incoming row at or after id :from, to advance the scan cursor.
-- Index: primary key.
SELECT id FROM incoming WHERE id >= :from AND refused IS NULL ORDER BY id LIMIT 1
