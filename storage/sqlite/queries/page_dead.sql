-- Returns the next ?2 dead or cancelled positions of queue ?3 after ?1.
-- Index: dead_queue.
SELECT position FROM dead WHERE queue_id = ?3 AND position > ?1 ORDER BY position LIMIT ?2
