-- Returns the next @limit queues in byte order of their names.
-- Index: queue_name.
SELECT TOP (@limit) {{queue_columns}}
FROM queuebox.queue AS q
WHERE q.name > COALESCE(@after, 0x)
ORDER BY q.name;
