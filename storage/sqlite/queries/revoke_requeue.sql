-- Makes a revoked message ready now, refunding the attempt if ?3 is true.
-- Index: primary key.
UPDATE message
SET state = 0, token = NULL, lease_end = NULL, lease = NULL, claim_time = NULL, attempt = attempt - iif(?3, 1, 0),
    stage = 0, ready_time = {{now}}
WHERE position = ?2 AND queue_id = ?1
RETURNING ready_time
