-- Pauses or resumes a queue. The version increases only if the state changes.
UPDATE queue
SET version = version + 1, paused = ?2
WHERE name = ?1 AND paused <> ?2
