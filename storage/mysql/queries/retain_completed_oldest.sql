-- Lists the queues that have completed messages past retention, with the time of the oldest one.
-- Takes no locks.
-- Index: completed_finish, with a loose index scan that reads one entry per queue.
SELECT q.queue_id, o.oldest
FROM (
    SELECT m.queue_id, MIN(m.finish_time) AS oldest
    FROM completed AS m FORCE INDEX (completed_finish)
    GROUP BY m.queue_id
) AS o
STRAIGHT_JOIN queue AS q FORCE INDEX (PRIMARY) ON q.queue_id = o.queue_id
WHERE o.oldest <= {{now}} - INTERVAL q.completed_retention_us MICROSECOND
