-- Returns the ids of up to :limit messages of a queue that have a settlement mark, newest mark
-- first (E12). The marked table is small enough to scan in full.
SELECT id FROM marked WHERE queue_id = :queue_id ORDER BY seq DESC LIMIT :limit
