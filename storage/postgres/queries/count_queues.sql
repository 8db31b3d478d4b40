-- Returns up to $2 queue ids greater than $1, for the job that counts messages.
-- Index: queue_pkey.
SELECT q.queue_id FROM queuebox.queue q WHERE q.queue_id > $1::bigint ORDER BY q.queue_id LIMIT $2::bigint
