-- Returns the finish time of a queue's oldest dead message at or after :from. The caller uses it to
-- decide when the retention job must next run. Takes no locks.
-- Index: dead_finish.
SELECT m.finish_time
FROM dead AS m FORCE INDEX (dead_finish)
WHERE m.queue_id = :queue_id AND m.state = 4 AND m.finish_time >= :from
ORDER BY m.finish_time
LIMIT 1
