-- Locks the row that allows only one replica at a time to run the retention job. Returns no row if
-- another replica has locked it.
-- Index: primary key.
SELECT t.id FROM job_lock AS t WHERE t.id = 2
FOR UPDATE SKIP LOCKED
