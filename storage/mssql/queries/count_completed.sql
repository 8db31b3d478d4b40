-- Counts up to @limit completed messages of one queue that finished after @after. Takes no locks.
-- The result may include uncommitted changes.
-- Index: completed_finish.
SELECT COUNT(*) AS n
FROM (
    SELECT TOP (@limit) m.finish_time
    FROM queuebox.completed AS m WITH (NOLOCK, INDEX (completed_finish))
    WHERE m.queue_id = @queue_id AND m.finish_time > @after
    ORDER BY m.finish_time
) AS s;
