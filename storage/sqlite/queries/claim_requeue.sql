-- Requeues messages whose lease has expired: they become ready at time ?5, behind the messages that
-- are already waiting (C9). Returns their positions. It searches the first ?4 claimable messages of
-- queue ?1 with priority ?2, starting at ready time ?3.
-- Index: message_ready.
UPDATE message
SET ready_time = ?5
WHERE state = 1 AND ready_time < lease_end AND id IN (
    SELECT id FROM message
    WHERE queue_id = ?1 AND stage = 0 AND priority = ?2 AND ready_time >= ?3
      AND (state = 0 OR state = 1 AND lease_end <= ?5)
      AND NOT cancel_requested AND (max_attempts = 0 OR attempt < max_attempts)
      AND (expire_time IS NULL OR expire_time > ?5)
    ORDER BY ready_time, id
    LIMIT ?4)
RETURNING 2 * id + (key_id IS NOT NULL)
