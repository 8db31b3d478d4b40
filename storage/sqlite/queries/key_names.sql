-- Returns the queue and name of each listed ordering key.
-- Index: primary key.
SELECT k.key_id, k.queue_id, k.name
FROM {{listed_ids}}
CROSS JOIN ordering_key AS k ON k.key_id = j.value
