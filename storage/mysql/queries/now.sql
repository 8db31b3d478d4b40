-- Returns the database clock. The clock is SYSDATE, because NOW returns the statement's start time
-- even after a lock wait.
SELECT {{now}}
