-- Reserves ?1 consecutive message ids and returns the highest. Ids are never reused.
UPDATE message_sequence SET last = last + ?1 WHERE id = 1 RETURNING last
