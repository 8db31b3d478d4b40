-- Counts of the live messages by what a claim would find. Leans on message_ready and
-- message_delayed for the rows of the queue. One whose expire time has passed is not ready (E7).
SELECT count(*) FILTER (WHERE state = 0 AND (expire_time IS NULL OR expire_time > {{now}}) AND ready_time <= {{now}}),
       count(*) FILTER (WHERE state = 0 AND ready_time > {{now}}),
       count(*) FILTER (WHERE state = 1 AND lease_end > {{now}}),
       count(*) FILTER (WHERE state = 1 AND lease_end <= {{now}}),
       min(ready_time) FILTER (WHERE state = 0 AND (expire_time IS NULL OR expire_time > {{now}}) AND ready_time <= {{now}}),
       {{now}}
FROM message
WHERE queue_id = ?1 AND stage = 0
