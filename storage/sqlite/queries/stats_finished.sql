-- Counts up to ?2 completed and ?3 dead messages that queue ?1 retains.
-- Indexes: completed_finish, dead_finish.
SELECT (SELECT count(*) FROM (
           SELECT 1 FROM completed WHERE queue_id = q.queue_id AND finish_time > {{now}} - q.completed_retention LIMIT ?2)),
       (SELECT count(*) FROM (
           SELECT 1 FROM dead WHERE queue_id = q.queue_id AND state = 4
               AND finish_time > CASE WHEN q.dead_retention = 0 THEN -1 ELSE {{now}} - q.dead_retention END LIMIT ?3))
FROM queue AS q
WHERE q.queue_id = ?1
