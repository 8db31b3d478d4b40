-- Lists up to :limit claimable messages in the same order as claim_lock.sql, and whether each must
-- be requeued (C9). Leaves no rows locked, so that concurrent claims do not skip them.
-- Index: message_ready.
SELECT m.id, m.key_id, {{needs_requeue}}
FROM message AS m FORCE INDEX (message_ready)
WHERE m.queue_id = :queue_id AND m.stage = 0 AND m.neg_priority <= :last_neg_priority
  AND (m.neg_priority > :neg_priority OR (m.neg_priority = :neg_priority AND m.ready_time >= :ready_time))
  AND {{claimable}}
ORDER BY m.neg_priority, m.ready_time, m.id
LIMIT :limit
