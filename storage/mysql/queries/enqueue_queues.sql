-- Returns the current database time and the default max_attempts of each listed queue that exists.
-- Index: primary key.
SELECT {{now}}, q.queue_id, q.max_attempts
FROM JSON_TABLE(:list, '$[*]' COLUMNS (queue_id BIGINT PATH '$[0]')) AS j
STRAIGHT_JOIN queue AS q ON q.queue_id = j.queue_id
