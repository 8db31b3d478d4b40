-- Returns the listed idempotency keys that exist.
-- Index: primary key.
SELECT k.queue_id, k.name, k.position, k.content_hash
FROM json_each(:list) AS j
CROSS JOIN idempotency_key AS k ON k.queue_id = j.value ->> 0 AND k.name = {{listed_name}}
