-- Returns the stored message counts of a queue, or NULLs if it has never been counted.
-- Indexes: primary keys.
SELECT t.as_of, t.ready, t.delayed_count, t.blocked, t.leased, t.lease_expired, t.completed, t.dead, t.oldest_ready
FROM queuebox.queue AS q
LEFT JOIN queuebox.queue_stats AS t WITH (FORCESEEK, INDEX (queue_stats_queue)) ON t.queue_id = q.queue_id
WHERE q.queue_id = @queue_id;
