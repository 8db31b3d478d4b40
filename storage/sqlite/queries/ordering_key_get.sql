-- Returns the id of an ordering key and whether a new message must be parked, because the key has a
-- live message or is blocked by a dead one (O7).
-- Indexes: unique (queue_id, name), message_key.
SELECT k.key_id,
       EXISTS (SELECT 1 FROM message AS m WHERE m.key_id = k.key_id)
       OR EXISTS (SELECT 1 FROM dead AS d CROSS JOIN queue AS q ON q.queue_id = d.queue_id
                  WHERE d.id = k.blocked_by >> 1 AND d.state = 4 AND q.ordering_mode = 2)
FROM ordering_key AS k
WHERE k.queue_id = ?1 AND k.name = ?2
