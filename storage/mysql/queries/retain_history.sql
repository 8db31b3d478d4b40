-- Locks up to :limit rows of a queue's settlement history for deletion, oldest first. Selects
-- settlements made between :from and the retention cutoff :until. Skips locked rows.
-- Index: settlement_time.
SELECT m.id, m.token, m.settle_time, 0 AS payload_bytes
FROM settlement AS m FORCE INDEX (settlement_time)
WHERE m.queue_id = :queue_id AND m.settle_time >= :from AND m.settle_time <= :until
ORDER BY m.settle_time
LIMIT :limit
FOR UPDATE SKIP LOCKED
