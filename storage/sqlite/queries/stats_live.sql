-- Counts the messages in the ready set of queue ?1 in four groups: ready, not yet ready, leased,
-- and those whose lease has expired. The second group has ready times in the future, as happens
-- after the clock is set back (D20). A message past its expire time does not count as ready (E7).
-- Also returns the earliest ready time in the first group, the earliest claim time in the third,
-- and the database time.
-- Index: message_ready.
SELECT count(*) FILTER (WHERE state = 0 AND (expire_time IS NULL OR expire_time > {{now}}) AND ready_time <= {{now}}),
       count(*) FILTER (WHERE state = 0 AND ready_time > {{now}}),
       count(*) FILTER (WHERE state = 1 AND lease_end > {{now}}),
       count(*) FILTER (WHERE state = 1 AND lease_end <= {{now}}),
       min(ready_time) FILTER (WHERE state = 0 AND (expire_time IS NULL OR expire_time > {{now}}) AND ready_time <= {{now}}),
       min(claim_time) FILTER (WHERE state = 1 AND lease_end > {{now}}),
       {{now}}
FROM message
WHERE queue_id = ?1 AND stage = 0
