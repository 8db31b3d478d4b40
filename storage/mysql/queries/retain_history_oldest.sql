-- Returns the time of a queue's oldest settlement at or after :from. The caller uses it to decide
-- when the retention job must next run. Takes no locks.
-- Index: settlement_time.
SELECT m.settle_time
FROM settlement AS m FORCE INDEX (settlement_time)
WHERE m.queue_id = :queue_id AND m.settle_time >= :from
ORDER BY m.settle_time
LIMIT 1
