-- Returns a queue's stored statistics, or NULLs if none have been computed yet.
-- Indexes: primary keys.
SELECT s.as_of, s.ready, s.delayed, s.blocked, s.leased, s.lease_expired, s.completed, s.dead, s.oldest_ready
FROM queue AS q LEFT JOIN queue_stats AS s ON s.queue_id = q.queue_id
WHERE q.queue_id = ?1
