-- Locks the row that serializes queue creation, so that the queue limit holds across replicas.
-- Index: primary key.
SELECT t.id FROM job_lock AS t WHERE t.id = 3
FOR UPDATE
