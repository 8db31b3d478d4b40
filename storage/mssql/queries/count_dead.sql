-- Scans up to @limit dead and cancelled messages in queues whose id is greater than @after.
-- Returns, per queue, how many messages were scanned and how many are dead and still retained.
-- Takes no locks. The result may include uncommitted changes.
-- Index: dead_finish.
SELECT m.queue_id, COUNT(*) AS n, COUNT(CASE WHEN m.state = 4 AND {{retained_dead}} THEN 1 END) AS retained
FROM (
    SELECT TOP (@limit) d.queue_id, d.state, d.finish_time
    FROM queuebox.dead AS d WITH (NOLOCK, INDEX (dead_finish))
    WHERE d.queue_id > @after
    ORDER BY d.queue_id, d.state, d.finish_time, d.id
) AS m
INNER JOIN queuebox.queue AS q WITH (NOLOCK, FORCESEEK, INDEX (queue_key)) ON q.queue_id = m.queue_id
GROUP BY m.queue_id
ORDER BY m.queue_id;
