-- Returns a row if retain_history_delete.sql has anything to delete.
SELECT 1
FROM queue AS q
CROSS JOIN settlement AS s
WHERE s.queue_id = q.queue_id
  AND s.settle_time <= {{now}} - max(q.completed_retention, 600000)
LIMIT 1
