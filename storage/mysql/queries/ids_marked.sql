-- Returns the newest :limit messages of a queue that have a pending settlement mark (E12). The
-- table is small enough to scan.
-- Index: primary key.
SELECT m.id
FROM marked AS m
WHERE m.queue_id = :queue_id
ORDER BY m.seq DESC
LIMIT :limit
