-- Locks and returns a queue by name.
-- Index: queue_name.
SELECT {{queue_columns}}
FROM queuebox.queue AS q WITH (UPDLOCK, ROWLOCK)
WHERE q.name = @name;
