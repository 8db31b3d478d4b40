-- Locks the row that serializes queue creation, so that the queue limit holds across replicas.
-- Index: primary key.
SELECT t.id FROM queuebox.job_lock AS t WITH (UPDLOCK, ROWLOCK) WHERE t.id = 3;
