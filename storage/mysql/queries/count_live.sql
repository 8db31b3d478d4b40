-- Computes per-queue statistics, as of :now, for the next :limit live messages after id :after.
-- Takes no locks.
-- Index: primary key.
SELECT s.queue_id, {{count_columns}}
FROM (
    SELECT {{count_rows}}
    FROM message AS m FORCE INDEX (PRIMARY)
    WHERE m.id > :after
    ORDER BY m.id
    LIMIT :limit
) AS s
GROUP BY s.queue_id
ORDER BY s.queue_id
