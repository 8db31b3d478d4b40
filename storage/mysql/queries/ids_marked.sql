-- Returns the message ids of a queue's newest :limit unfinished settlement marks (E12). The marked
-- table is small enough to scan.
-- Index: primary key.
SELECT m.id
FROM marked AS m
WHERE m.queue_id = :queue_id
ORDER BY m.seq DESC
LIMIT :limit
