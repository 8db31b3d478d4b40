-- Returns the id at which a ListMessages scan stops, found by skipping :rows rows backwards from id
-- :last. Rows of all queues count. Returns no row on the last page. Takes no locks.
-- Index: primary key.
SELECT m.id
FROM completed AS m FORCE INDEX (PRIMARY)
WHERE m.id <= :last
ORDER BY m.id DESC
LIMIT 1 OFFSET :rows
