-- Scans up to :limit dead and cancelled messages in queues whose id is greater than :after.
-- Returns, per queue, how many messages were scanned and how many are dead and still retained.
-- Takes no locks.
-- Index: dead_finish.
SELECT m.queue_id, COUNT(*) AS n, COUNT(CASE WHEN m.state = 4 AND {{retained_dead}} THEN 1 END) AS retained
FROM (
    SELECT d.queue_id, d.state, d.finish_time
    FROM dead AS d FORCE INDEX (dead_finish)
    WHERE d.queue_id > :after
    ORDER BY d.queue_id, d.state, d.finish_time, d.id
    LIMIT :limit
) AS m
INNER JOIN queue AS q ON q.queue_id = m.queue_id
GROUP BY m.queue_id
ORDER BY m.queue_id
