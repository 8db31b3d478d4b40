-- Locks claimable messages at or after a place in the order of a claim, in that order, and
-- passes over what somebody else has locked (C3, C9, C19). Payloads are not read: what is cut
-- or left is not paid for (C13).
-- Leans on message_ready, whose order it is; the rows behind the last one are not touched.
SELECT m.id, m.neg_priority, m.ready_time, m.payload_bytes, m.wire_bytes, 1
FROM message AS m FORCE INDEX (message_ready)
WHERE m.queue_id = :queue_id AND m.stage = 0 AND m.neg_priority <= :last_neg_priority
  AND (m.neg_priority > :neg_priority OR (m.neg_priority = :neg_priority AND m.ready_time >= :ready_time))
  AND {{claimable}}
ORDER BY m.neg_priority, m.ready_time, m.id
LIMIT :limit
FOR UPDATE SKIP LOCKED
