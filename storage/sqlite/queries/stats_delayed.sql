-- Counts of the delayed messages: not ready yet, ready by now, and the earliest of those.
-- Leans on message_delayed alone.
SELECT count(*) FILTER (WHERE ready_time > {{now}}),
       count(*) FILTER (WHERE ready_time <= {{now}}),
       min(ready_time) FILTER (WHERE ready_time <= {{now}})
FROM message
WHERE queue_id = ?1 AND stage = 1
