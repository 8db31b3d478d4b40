-- Returns the ids of up to :limit messages of a queue that client transactions have settled but
-- whose outcomes no replica has applied yet (E12), most recently settled first. The marked table is
-- small enough to scan.
-- Index: primary key.
SELECT m.id
FROM marked AS m
WHERE m.queue_id = :queue_id
ORDER BY m.seq DESC
LIMIT :limit
