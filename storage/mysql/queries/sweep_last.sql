-- Returns the end of a sweep page: the message at offset :rows among those after id :after. Returns
-- no row on the last page. Takes no locks.
-- Index: primary key.
SELECT m.queue_id, m.id
FROM message AS m FORCE INDEX (PRIMARY)
WHERE m.id > :after
ORDER BY m.id
LIMIT 1 OFFSET :rows
