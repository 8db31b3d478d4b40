-- Returns up to @limit ordering keys after id @after. It may read uncommitted rows, so the caller
-- rechecks the result.
-- Index: primary key.
SELECT TOP (@limit) k.key_id, k.queue_id
FROM queuebox.ordering_key AS k WITH (NOLOCK)
WHERE k.key_id > @after
ORDER BY k.key_id
