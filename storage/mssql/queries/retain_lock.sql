-- Tries for the lock that makes one server at a time remove what has passed its retention; no row
-- where another one has it. Leans on the primary key.
SELECT t.id FROM queuebox.job_lock AS t WITH (UPDLOCK, READPAST, ROWLOCK) WHERE t.id = 2;
