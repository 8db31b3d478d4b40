-- Returns the positions of the listed messages that still own their idempotency keys. Each row of
-- :list is [queue id, idempotency key, position].
-- Index: primary key.
SELECT k.position
FROM json_each(:list) AS j
CROSS JOIN idempotency_key AS k ON k.queue_id = j.value ->> 0 AND k.name = {{listed_name}}
WHERE k.position = j.value ->> 2
