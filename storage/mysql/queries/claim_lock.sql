-- Locks up to :limit claimable messages in claim order, starting at the scan cursor (C3, C9, C19).
-- Skips locked rows. It does not read payloads, because the byte limit may still exclude some rows
-- (C13). It needs no sort, so it locks no rows past the limit.
-- Index: message_ready.
SELECT m.id, m.neg_priority, m.ready_time, m.payload_bytes, m.wire_bytes, 1
FROM message AS m FORCE INDEX (message_ready)
WHERE m.queue_id = :queue_id AND m.stage = 0 AND m.neg_priority <= :last_neg_priority
  AND (m.neg_priority > :neg_priority OR (m.neg_priority = :neg_priority AND m.ready_time >= :ready_time))
  AND {{claimable}}
ORDER BY m.neg_priority, m.ready_time, m.id
LIMIT :limit
FOR UPDATE SKIP LOCKED
