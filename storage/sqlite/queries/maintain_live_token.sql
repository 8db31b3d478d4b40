-- Returns a row if the claim still passes the fence.
SELECT 1 FROM message
WHERE position = ?2 AND queue_id = ?1
  AND state = 1
  AND token = ?3
  AND lease_end > {{now}}
