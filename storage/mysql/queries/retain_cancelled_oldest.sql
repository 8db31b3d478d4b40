-- Lists the queues that have cancelled messages past retention, with the time of the oldest one.
-- Takes no locks.
-- Index: dead_finish, with a loose index scan that reads one entry per queue and state.
SELECT q.queue_id, o.oldest
FROM (
    SELECT m.queue_id, m.state, MIN(m.finish_time) AS oldest
    FROM dead AS m FORCE INDEX (dead_finish)
    GROUP BY m.queue_id, m.state
) AS o
STRAIGHT_JOIN queue AS q FORCE INDEX (PRIMARY) ON q.queue_id = o.queue_id
WHERE o.state = 5 AND o.oldest <= {{now}} - INTERVAL q.completed_retention_us MICROSECOND
