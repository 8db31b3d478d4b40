-- Releases a claim without counting the delivery attempt, and makes the message ready in ?4
-- milliseconds.
UPDATE message
SET state = 0, token = NULL, lease_end = NULL, lease = NULL, attempt = attempt - 1,
    stage = CASE WHEN ?4 > 0 THEN 1 ELSE 0 END, ready_time = {{now}} + ?4
WHERE {{matches_ref}}
  AND state = 1
  AND token = ?3
  AND lease_end > {{now}}
RETURNING ready_time, {{now}}
