-- Counts up to @limit live messages after id @after, by queue, as of @now. Takes no locks. The
-- result may include uncommitted changes.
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
