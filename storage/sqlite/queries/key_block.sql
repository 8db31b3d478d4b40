-- Blocks ordering key ?1 behind the dead message ?2 if the queue uses BLOCK_ON_DEAD (O7).
-- Indexes: primary keys.
UPDATE ordering_key
SET blocked_by = max(coalesce(blocked_by, 0), ?2)
WHERE id = ?1 AND (SELECT q.ordering FROM queue AS q WHERE q.id = ordering_key.queue_id) = 2
