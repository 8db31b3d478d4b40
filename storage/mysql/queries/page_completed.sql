-- Returns the id at which a ListMessages query must stop, to limit the number of rows that it
-- scans. Finds the id by skipping :rows rows, of any queue, backward from id :last. Returns no row
-- if it reaches the start of the table. Takes no locks.
-- Index: primary key.
SELECT m.id
FROM completed AS m FORCE INDEX (PRIMARY)
WHERE m.id <= :last
ORDER BY m.id DESC
LIMIT 1 OFFSET :rows
