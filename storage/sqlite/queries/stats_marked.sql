-- Counts the marked messages of queue ?1 by outcome (E12): completed, dead, retried and ready,
-- retried and delayed.
SELECT count(*) FILTER (WHERE m.outcome = 1), count(*) FILTER (WHERE m.outcome = 3),
       count(*) FILTER (WHERE m.outcome = 2 AND m.settle_time + m.mark_delay <= {{now}}),
       count(*) FILTER (WHERE m.outcome = 2 AND m.settle_time + m.mark_delay > {{now}})
FROM marked AS k CROSS JOIN message AS m
WHERE m.id = k.id AND k.queue_id = ?1 AND m.state = 3
