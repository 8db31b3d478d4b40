-- Marks a Claim request as replayed, after which its messages cannot be unclaimed (C15).
UPDATE claim_call SET replayed = 1 WHERE id = ?1
