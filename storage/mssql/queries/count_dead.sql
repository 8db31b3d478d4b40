-- Counts up to @limit dead messages of one queue that finished after @after. Takes no locks.
-- The result may include uncommitted changes.
-- Index: dead_finish.
SELECT COUNT(*) AS n
FROM (
    SELECT TOP (@limit) m.finish_time
    FROM queuebox.dead AS m WITH (NOLOCK, INDEX (dead_finish))
    WHERE m.queue_id = @queue_id AND m.state = 4 AND m.finish_time > @after
    ORDER BY m.finish_time
) AS s;
