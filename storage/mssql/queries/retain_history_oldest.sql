-- Returns the time of a queue's oldest settlement at or after @from. The caller uses it to decide
-- when the retention job must next run. Takes no locks.
-- Index: settlement_time.
SELECT TOP (1) m.settle_time
FROM queuebox.settlement AS m WITH (NOLOCK, INDEX (settlement_time))
WHERE m.queue_id = @queue_id AND m.settle_time >= @from
ORDER BY m.settle_time;
