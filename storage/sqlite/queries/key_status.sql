-- Returns the state of each listed ordering key:
--   - the position of the dead letter recorded as blocking it, and whether that block still applies
--   - the id of its head, and whether the head is unleased
--   - the id of its first parked message
-- Every message except the head is parked, so the last lookup needs only the message_key index.
-- Indexes: primary keys, message_key, message_head.
SELECT k.key_id, k.queue_id, k.blocked_by,
  q.ordering_mode IS 2 AND EXISTS (SELECT 1 FROM dead AS d WHERE d.id = k.blocked_by >> 1 AND d.state = 4),
  h.id, CASE h.state WHEN 0 THEN 1 WHEN 1 THEN h.lease_end <= {{now}} ELSE 0 END,
  (SELECT m.id FROM message AS m WHERE m.key_id = k.key_id AND m.id IS NOT h.id ORDER BY m.id LIMIT 1)
FROM {{listed_ids}}
CROSS JOIN ordering_key AS k ON k.key_id = j.value
LEFT JOIN queue AS q ON q.queue_id = k.queue_id
LEFT JOIN message AS h ON h.key_id = k.key_id AND h.stage < 2
