-- Blocks the listed ordering keys if their queue uses BLOCK_ON_DEAD (O7). Each row of :list is
-- [ordering key id, position of the dead letter]. A key that is already blocked keeps the higher of
-- the two positions.
-- Indexes: primary keys.
UPDATE ordering_key
SET blocked_by = max(coalesce(blocked_by, 0), j.value ->> 1)
FROM json_each(:list) AS j
WHERE key_id = j.value ->> 0 AND (SELECT q.ordering_mode FROM queue AS q WHERE q.queue_id = ordering_key.queue_id) = 2
