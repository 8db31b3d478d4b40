-- Returns the last message of the sweep's next page, found by skipping :rows messages after id
-- :after. Returns no row on the last page. Takes no locks.
-- Index: primary key.
SELECT m.queue_id, m.id
FROM message AS m FORCE INDEX (PRIMARY)
WHERE m.id > :after
ORDER BY m.id
LIMIT 1 OFFSET :rows
