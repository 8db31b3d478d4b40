-- Returns a row if the claim still passes the fence.
SELECT 1 FROM message
WHERE {{matches_ref}}
  AND state = 1
  AND token = ?3
  AND lease_end > {{now}}
