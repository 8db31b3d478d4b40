-- Reserves ?1 consecutive positions and returns the last. Positions are never reused.
UPDATE position_sequence SET last = last + ?1 WHERE id = 1 RETURNING last
