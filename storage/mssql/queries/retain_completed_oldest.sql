-- Returns the finish time of a queue's oldest completed message at or after @from. The caller uses
-- it to decide when the retention job must next run. Takes no locks.
-- Index: completed_finish.
SELECT TOP (1) m.finish_time
FROM queuebox.completed AS m WITH (NOLOCK, INDEX (completed_finish))
WHERE m.queue_id = @queue_id AND m.finish_time >= @from
ORDER BY m.finish_time;
