-- Scans up to :limit completed messages in queues whose id is greater than :after. Returns, per
-- queue, how many messages were scanned and how many are still retained. Takes no locks.
-- Index: completed_finish.
SELECT m.queue_id, COUNT(*) AS n, COUNT(CASE WHEN {{retained_completed}} THEN 1 END) AS retained
FROM (
    SELECT c.queue_id, c.finish_time
    FROM completed AS c FORCE INDEX (completed_finish)
    WHERE c.queue_id > :after
    ORDER BY c.queue_id, c.finish_time, c.id
    LIMIT :limit
) AS m
INNER JOIN queue AS q ON q.queue_id = m.queue_id
GROUP BY m.queue_id
ORDER BY m.queue_id
