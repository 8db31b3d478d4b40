-- Counts the delayed messages of queue ?1 that are not yet due and those that are, and returns the
-- earliest ready time of the latter.
-- Index: message_delayed.
SELECT count(*) FILTER (WHERE ready_time > {{now}}),
       count(*) FILTER (WHERE ready_time <= {{now}}),
       min(ready_time) FILTER (WHERE ready_time <= {{now}})
FROM message
WHERE queue_id = ?1 AND stage = 1
