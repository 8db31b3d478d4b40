-- Counts the delayed messages of queue ?1 in two groups: those still waiting and those whose delay
-- has elapsed. Also returns the earliest ready time in the second group.
-- Index: message_delayed.
SELECT count(*) FILTER (WHERE ready_time > {{now}}),
       count(*) FILTER (WHERE ready_time <= {{now}}),
       min(ready_time) FILTER (WHERE ready_time <= {{now}})
FROM message
WHERE queue_id = ?1 AND stage = 1
