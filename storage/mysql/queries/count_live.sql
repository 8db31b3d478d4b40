-- Counts the live messages of one queue as of :now. Takes no locks.
-- Index: message_ready.
SELECT {{count_columns}}
FROM (
    SELECT {{count_rows}}
    FROM message AS m FORCE INDEX (message_ready)
    WHERE m.queue_id = :queue_id
) AS s
