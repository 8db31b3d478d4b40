-- Returns the boundary of a ListMessages scan: the id :rows rows below :last, counting all queues.
-- Returns no row on the last page. Takes no locks.
-- Index: primary key.
SELECT m.id
FROM completed AS m FORCE INDEX (PRIMARY)
WHERE m.id <= :last
ORDER BY m.id DESC
LIMIT 1 OFFSET :rows
