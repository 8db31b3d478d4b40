-- Returns up to ?4 claimable messages of queue ?1 with priority ?2, starting at ready time ?3, in
-- claim order (C2, C3, C6, C9). Messages that have expired (E7), have a cancellation request (S14)
-- or have no attempts left (C18) are left for the sweep. ?5 is the transaction's clock, at which
-- the new lease starts. The second column is true if claim_requeue.sql would move the message.
--
-- Reading a value is expensive in the driver, so the statement omits columns that the claim
-- overwrites and returns NULL for empty strings. It needs no sort, so the caller can stop early.
--
-- The ready time is not compared with the clock, so a message in the ready set stays claimable if
-- the clock is set back (D20).
--
-- Index: message_ready.
SELECT id, state = 1 AND ready_time < lease_end, wire_bytes,
       payload_bytes, {{content_columns}}, attempt, max_attempts, create_time, ready_time, expire_time,
       nullif(idempotency_key, ''),
       CASE WHEN key_id IS NOT NULL THEN (SELECT k.name FROM ordering_key AS k WHERE k.key_id = message.key_id) END,
       nullif(last_error, ''), nullif(reason_code, ''), payload, CASE state WHEN 1 THEN worker_id END
FROM message
WHERE queue_id = ?1 AND stage = 0 AND priority = ?2 AND ready_time >= ?3
  AND CASE state WHEN 0 THEN 1
                 WHEN 1 THEN lease_end <= ?5
                 ELSE 0 END
  AND (max_attempts = 0 OR attempt < max_attempts)
  AND NOT cancel_requested
  AND (expire_time IS NULL OR expire_time > ?5)
ORDER BY ready_time, id
LIMIT ?4
