-- Locks the row that serializes queue creation, so that concurrent replicas cannot exceed the
-- maximum number of queues.
-- Index: primary key.
SELECT t.id FROM queuebox.job_lock AS t WITH (UPDLOCK, ROWLOCK) WHERE t.id = 3;
