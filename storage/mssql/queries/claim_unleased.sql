-- Lists up to @limit claimable messages in the same order as claim_lock.sql, and whether each must
-- be requeued (C9). Leaves no rows locked, so that concurrent claims do not skip them.
-- Index: message_ready.
SELECT TOP (@limit) m.id, m.key_id, CAST(CASE WHEN {{needs_requeue}} THEN 1 ELSE 0 END AS bit) AS requeue
FROM queuebox.message AS m WITH (READPAST, READCOMMITTEDLOCK, ROWLOCK, INDEX (message_ready))
WHERE m.queue_id = @queue_id AND m.stage = 0 AND m.neg_priority >= @neg_priority AND m.neg_priority <= @last_neg_priority
  AND (m.neg_priority > @neg_priority OR m.ready_time >= @ready_time)
  AND {{claimable}}
ORDER BY m.neg_priority, m.ready_time, m.id
OPTION (MAXDOP 1)
