-- Returns the database clock and the default max_attempts of each listed queue that exists.
-- Index: primary key.
SELECT {{now}}, q.queue_id, q.max_attempts
FROM {{listed_ids}}
CROSS JOIN queue AS q ON q.queue_id = j.value
