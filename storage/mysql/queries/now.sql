-- Returns the current database time. It uses SYSDATE, because NOW returns the statement's start
-- time even after a lock wait.
SELECT {{now}}
