-- Marks a call as replayed, after which it cannot be unclaimed (C15).
UPDATE claim_call SET replayed = 1 WHERE id = ?1
