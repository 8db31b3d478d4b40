-- Returns the ids of the listed ordering keys that exist.
-- Index: unique (queue_id, name).
SELECT k.key_id, k.queue_id, k.name
FROM json_each(:list) AS j
CROSS JOIN ordering_key AS k ON k.queue_id = j.value ->> 0 AND k.name = {{listed_name}}
