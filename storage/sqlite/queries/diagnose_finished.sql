-- Returns the final state, last claim token and settlement details of a message that has finished
-- and is still retained. The caller uses them to explain why a claim is no longer held.
SELECT c.create_time, 2, c.token, c.finish_time, 1, 0, c.follow_ups
FROM completed AS c CROSS JOIN queue AS q ON q.queue_id = c.queue_id
WHERE c.id = ?2 >> 1 AND (c.ordering_key <> '') = ?2 & 1 AND c.queue_id = ?1
  AND c.finish_time + q.completed_retention > {{now}}
UNION ALL
SELECT d.create_time, d.state, d.token, d.finish_time, d.action, d.dead_reason, NULL
FROM dead AS d CROSS JOIN queue AS q ON q.queue_id = d.queue_id
WHERE d.id = ?2 >> 1 AND (d.ordering_key <> '') = ?2 & 1 AND d.queue_id = ?1
  AND CASE WHEN d.state = 5 THEN d.finish_time + q.completed_retention > {{now}}
           WHEN q.dead_retention = 0 THEN 1
           ELSE d.finish_time + q.dead_retention > {{now}} END
LIMIT 1
