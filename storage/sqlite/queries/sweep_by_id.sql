-- Returns the listed messages that are unleased and can no longer be claimed. Each list row is [id,
-- queue id].
-- Index: primary key.
SELECT m.id, m.queue_id, m.key_id, m.payload_bytes
FROM json_each(:list) AS j
CROSS JOIN message AS m ON m.id = j.value ->> 0 AND m.queue_id = j.value ->> 1
WHERE {{unleased}} AND {{terminal}}
