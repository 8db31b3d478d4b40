-- Deletes the idempotency key of a deleted message, unless it has been reassigned (E5).
-- Index: primary key.
DELETE FROM idempotency_key WHERE queue_id = ?1 AND name = ?2 AND position = ?3
