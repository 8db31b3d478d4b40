-- Computes per-queue statistics, as of @now, for the next @limit live messages after id @after.
-- Takes no locks. The result may include uncommitted changes.
-- Index: primary key.
SELECT s.queue_id, {{count_columns}}
FROM (
    SELECT TOP (@limit) {{count_rows}}
    FROM queuebox.message AS m WITH (NOLOCK, INDEX (message_id))
    WHERE m.id > @after
    ORDER BY m.id
) AS s
GROUP BY s.queue_id
ORDER BY s.queue_id;
