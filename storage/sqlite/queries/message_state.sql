-- Returns the create time (Unix microseconds) and API state of a live or retained message, or no
-- row if there is no such message.
-- Indexes: primary keys.
SELECT 1000 * create_time,
       CASE WHEN state = 3
            THEN CASE outcome WHEN 1 THEN 2 WHEN 3 THEN 4 WHEN 5 THEN 5 ELSE 0 END
            ELSE state END
FROM message WHERE {{matches_ref}}
UNION ALL
SELECT 1000 * c.create_time, 2 FROM completed AS c CROSS JOIN queue AS q ON q.queue_id = c.queue_id
WHERE c.id = ?2 >> 1 AND (c.ordering_key <> '') = ?2 & 1 AND c.queue_id = ?1
  AND c.finish_time + q.completed_retention > {{now}}
UNION ALL
SELECT 1000 * d.create_time, d.state FROM dead AS d CROSS JOIN queue AS q ON q.queue_id = d.queue_id
WHERE d.id = ?2 >> 1 AND (d.ordering_key <> '') = ?2 & 1 AND d.queue_id = ?1
  AND CASE WHEN d.state = 5 THEN d.finish_time + q.completed_retention > {{now}}
           WHEN q.dead_retention = 0 THEN 1
           ELSE d.finish_time + q.dead_retention > {{now}} END
LIMIT 1
