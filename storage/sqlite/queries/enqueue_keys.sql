-- Reports, for each listed ordering key, whether a new message must be parked because the key has a
-- live message or is blocked by a dead one (O7).
-- Indexes: primary keys, message_key.
SELECT k.key_id, EXISTS (SELECT 1 FROM message AS m WHERE m.key_id = k.key_id)
  OR q.ordering_mode = 2 AND EXISTS (SELECT 1 FROM dead AS d WHERE d.id = k.blocked_by >> 1 AND d.state = 4)
FROM {{listed_ids}}
CROSS JOIN ordering_key AS k ON k.key_id = j.value
CROSS JOIN queue AS q ON q.queue_id = k.queue_id
