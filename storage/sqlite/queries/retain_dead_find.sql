-- Returns up to ?1 dead and cancelled messages whose retention period has ended. Cancelled messages
-- use completed_retention. A dead_retention of 0 keeps dead messages forever.
-- Index: dead_finish.
SELECT d.id, d.payload_bytes
FROM queue AS q
CROSS JOIN json_each('[4,5]') AS j
CROSS JOIN dead AS d
WHERE (j.value = 5 OR q.dead_retention > 0)
  AND d.queue_id = q.queue_id AND d.state = j.value
  AND d.finish_time <= {{now}}
      - CASE j.value WHEN 5 THEN q.completed_retention ELSE q.dead_retention END
LIMIT ?1
