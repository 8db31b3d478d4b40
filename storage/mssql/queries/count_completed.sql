-- Scans up to @limit completed messages in queues whose id is greater than @after. Returns, per
-- queue, how many messages were scanned and how many are still retained. Takes no locks. The result
-- may include uncommitted changes.
-- Index: completed_finish.
SELECT m.queue_id, COUNT(*) AS n, COUNT(CASE WHEN {{retained_completed}} THEN 1 END) AS retained
FROM (
    SELECT TOP (@limit) c.queue_id, c.finish_time
    FROM queuebox.completed AS c WITH (NOLOCK, INDEX (completed_finish))
    WHERE c.queue_id > @after
    ORDER BY c.queue_id, c.finish_time, c.id
) AS m
INNER JOIN queuebox.queue AS q WITH (NOLOCK, FORCESEEK, INDEX (queue_key)) ON q.queue_id = m.queue_id
GROUP BY m.queue_id
ORDER BY m.queue_id;
