-- Returns the next page of queue ids to count.
-- Index: queue_pkey.
SELECT q.queue_id FROM queuebox.queue q WHERE q.queue_id > $1::integer ORDER BY q.queue_id LIMIT $2::bigint
