-- Deletes the record of a Claim request that is no longer needed for claim replay.
DELETE FROM claim_call WHERE id = ?1
