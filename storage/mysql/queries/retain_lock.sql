-- Tries for the lock that makes one server at a time remove what has passed its retention; no row
-- where another one has it. Leans on the primary key.
SELECT t.id FROM job_lock AS t WHERE t.id = 2
FOR UPDATE SKIP LOCKED
