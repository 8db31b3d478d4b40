-- Lists the queues that have rows of kind ?1 that are past retention. A dead_retention of 0 keeps
-- dead messages forever. Settlement history is kept for at least ten minutes (S5).
-- Indexes: completed_finish, dead_finish or settlement_time, once per queue.
SELECT q.queue_id
FROM queue AS q
WHERE CASE ?1
    WHEN 'completed' THEN EXISTS (SELECT 1 FROM completed AS m
        WHERE m.queue_id = q.queue_id AND m.finish_time <= {{now}} - q.completed_retention)
    WHEN 'dead' THEN EXISTS (SELECT 1 FROM dead AS m
        WHERE m.queue_id = q.queue_id AND m.state = 4 AND m.finish_time <= {{now}} - nullif(q.dead_retention, 0))
    WHEN 'cancelled' THEN EXISTS (SELECT 1 FROM dead AS m
        WHERE m.queue_id = q.queue_id AND m.state = 5 AND m.finish_time <= {{now}} - q.completed_retention)
    WHEN 'history' THEN EXISTS (SELECT 1 FROM settlement AS m
        WHERE m.queue_id = q.queue_id AND m.settle_time <= {{now}} - max(q.completed_retention, 600000))
END
