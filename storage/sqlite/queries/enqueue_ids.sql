-- Reserves ?1 consecutive ids and returns the last. Ids are never reused.
UPDATE message_sequence SET last = last + ?1 WHERE id = 1 RETURNING last
