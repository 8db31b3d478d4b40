-- Lists the queues that have cancelled messages past retention, with the time of the oldest one.
-- Takes no locks on the dead table.
-- Index: dead_finish, once per queue.
SELECT q.queue_id, o.oldest
FROM queuebox.queue AS q
CROSS APPLY (
    SELECT TOP (1) m.finish_time AS oldest
    FROM queuebox.dead AS m WITH (NOLOCK, FORCESEEK, INDEX (dead_finish))
    WHERE m.queue_id = q.queue_id AND m.state = 5
    ORDER BY m.finish_time
) AS o
WHERE o.oldest <= DATEADD(microsecond, -CAST(q.completed_retention_us % 1000000 AS int),
    DATEADD(second, -CAST(q.completed_retention_us / 1000000 AS int), {{now}}));
