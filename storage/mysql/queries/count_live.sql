-- Counts up to :limit live messages after id :after, by queue, as of :now. Takes no locks.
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
