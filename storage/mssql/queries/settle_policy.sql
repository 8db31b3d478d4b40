-- Returns the retry policies of the listed queues. Uses NOLOCK so that it never waits for a queue
-- update.
-- Index: primary key.
SELECT q.queue_id, q.retry_min_us, q.retry_max_us, q.retry_multiplier, q.retry_jitter
FROM OPENJSON(@list) WITH (queue_id bigint '$[0]') AS j
INNER LOOP JOIN queuebox.queue AS q WITH (NOLOCK, FORCESEEK, INDEX (queue_key)) ON q.queue_id = j.queue_id
OPTION (FORCE ORDER)
