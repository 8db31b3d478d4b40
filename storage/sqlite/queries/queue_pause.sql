-- Pauses or resumes a queue. The version increases only if the state changes.
UPDATE queue
SET version = version + 1, paused = :paused
WHERE queue_id = :queue_id AND paused <> :paused
