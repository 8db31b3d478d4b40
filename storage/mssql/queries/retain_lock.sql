-- Locks the row that allows only one replica at a time to run the retention job. Returns no row if
-- another replica has locked it.
-- Index: primary key.
SELECT t.id FROM queuebox.job_lock AS t WITH (UPDLOCK, READPAST, ROWLOCK) WHERE t.id = 2;
