-- Locks up to :limit dead messages of a queue for deletion, oldest first. Selects messages that
-- finished between :from and the retention cutoff :until. Skips locked rows.
-- Index: dead_finish.
SELECT m.id, m.token, m.finish_time, m.payload_bytes
FROM dead AS m FORCE INDEX (dead_finish)
WHERE m.queue_id = :queue_id AND m.state = 4 AND m.finish_time >= :from AND m.finish_time <= :until
ORDER BY m.finish_time, m.id
LIMIT :limit
FOR UPDATE SKIP LOCKED
