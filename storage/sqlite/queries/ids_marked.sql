-- Returns the newest :limit messages of a queue that have a settlement mark (E12). The table is
-- small enough to scan.
SELECT id FROM marked WHERE queue_id = :queue_id ORDER BY seq DESC LIMIT :limit
