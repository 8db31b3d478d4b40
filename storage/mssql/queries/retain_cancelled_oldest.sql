-- Returns the finish time of a queue's oldest cancelled message at or after @from. The caller uses
-- it to decide when the retention job must next run. Takes no locks.
-- Index: dead_finish.
SELECT TOP (1) m.finish_time
FROM queuebox.dead AS m WITH (NOLOCK, INDEX (dead_finish))
WHERE m.queue_id = @queue_id AND m.state = 5 AND m.finish_time >= @from
ORDER BY m.finish_time;
