-- Returns the current database time and the default max_attempts of each listed queue that exists.
-- Uses NOLOCK so that it never waits for a queue update.
-- Index: primary key.
SELECT {{now}} AS now, q.queue_id, q.max_attempts
FROM OPENJSON(@list) WITH (queue_id bigint '$[0]') AS j
INNER LOOP JOIN queuebox.queue AS q WITH (NOLOCK, FORCESEEK, INDEX (queue_key)) ON q.queue_id = j.queue_id
