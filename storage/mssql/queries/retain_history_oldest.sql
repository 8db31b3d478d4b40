-- Lists the queues that have settlement records past retention, with the time of the oldest one.
-- Takes no locks on the settlement table.
-- Index: settlement_time, once per queue.
SELECT q.queue_id, o.oldest
FROM queuebox.queue AS q
CROSS APPLY (
    SELECT TOP (1) m.settle_time AS oldest
    FROM queuebox.settlement AS m WITH (NOLOCK, FORCESEEK, INDEX (settlement_time))
    WHERE m.queue_id = q.queue_id
    ORDER BY m.settle_time
) AS o
WHERE o.oldest <= DATEADD(microsecond, -CAST(q.completed_retention_us % 1000000 AS int),
    DATEADD(second, -CAST(q.completed_retention_us / 1000000 AS int), {{now}}))
    AND o.oldest <= DATEADD(second, -600, {{now}});
