-- Counts up to :limit dead messages of one queue that finished after :after. Takes no locks.
-- Index: dead_finish.
SELECT COUNT(*) AS n
FROM (
    SELECT m.finish_time
    FROM dead AS m FORCE INDEX (dead_finish)
    WHERE m.queue_id = :queue_id AND m.state = 4 AND m.finish_time > :after
    ORDER BY m.finish_time
    LIMIT :limit
) AS s
