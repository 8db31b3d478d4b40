-- Blocks ordering keys in queues that use BLOCK_ON_DEAD (O7). Each list row is [key id, dead
-- position]. If a key is already blocked, the later position wins.
-- Indexes: primary keys.
UPDATE ordering_key
SET blocked_by = max(coalesce(blocked_by, 0), j.value ->> 1)
FROM json_each(:list) AS j
WHERE key_id = j.value ->> 0 AND (SELECT q.ordering_mode FROM queue AS q WHERE q.queue_id = ordering_key.queue_id) = 2
