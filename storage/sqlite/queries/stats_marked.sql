-- Counts the messages of queue ?1 that have a settlement mark (E12), in four groups: completed,
-- dead, ready for a retry, and waiting for a retry delay.
SELECT count(*) FILTER (WHERE m.outcome = 1), count(*) FILTER (WHERE m.outcome = 3),
       count(*) FILTER (WHERE m.outcome = 2 AND m.settle_time + m.mark_delay <= {{now}}),
       count(*) FILTER (WHERE m.outcome = 2 AND m.settle_time + m.mark_delay > {{now}})
FROM marked AS k CROSS JOIN message AS m
WHERE m.id = k.id AND k.queue_id = ?1 AND m.state = 3
