-- Pauses or resumes a queue. The version increases only if the state changes.
-- Index: queue_name_key.
UPDATE queuebox.queue q
SET paused = $2::boolean, version = q.version + CASE WHEN q.paused = $2::boolean THEN 0 ELSE 1 END
WHERE q.name = $1::text
RETURNING {{queue_columns}}
