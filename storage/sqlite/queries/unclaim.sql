-- Undoes a claim that never reached its worker (C15). The attempt is refunded and the message is
-- ready at once.
UPDATE message
SET state = 0, token = NULL, lease_end = NULL, lease = NULL, claim_time = NULL, attempt = attempt - 1,
    stage = 0, ready_time = {{now}}
WHERE {{matches_ref}}
  AND state = 1
  AND token = ?3
  AND lease_end > {{now}}
RETURNING key_id
