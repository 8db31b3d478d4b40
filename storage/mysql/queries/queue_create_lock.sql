-- Locks the row that serializes queue creation, so that concurrent replicas cannot exceed the
-- maximum number of queues.
-- Index: primary key.
SELECT t.id FROM job_lock AS t WHERE t.id = 3
FOR UPDATE
