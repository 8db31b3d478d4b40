-- Lists the queues that have settlement records past retention, with the time of the oldest one.
-- Takes no locks.
-- Index: settlement_time, with a loose index scan that reads one entry per queue.
SELECT q.queue_id, o.oldest
FROM (
    SELECT m.queue_id, MIN(m.settle_time) AS oldest
    FROM settlement AS m FORCE INDEX (settlement_time)
    GROUP BY m.queue_id
) AS o
STRAIGHT_JOIN queue AS q FORCE INDEX (PRIMARY) ON q.queue_id = o.queue_id
WHERE o.oldest <= {{now}} - INTERVAL GREATEST(q.completed_retention_us, 600000000) MICROSECOND
