-- Counts up to :limit completed messages of one queue that finished after :after. Takes no locks.
-- Index: completed_finish.
SELECT COUNT(*) AS n
FROM (
    SELECT m.finish_time
    FROM completed AS m FORCE INDEX (completed_finish)
    WHERE m.queue_id = :queue_id AND m.finish_time > :after
    ORDER BY m.finish_time
    LIMIT :limit
) AS s
