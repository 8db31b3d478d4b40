-- Returns a row if the claim with token ?3 is still held and its lease has not expired.
SELECT 1 FROM message
WHERE {{matches_ref}}
  AND state = 1
  AND token = ?3
  AND lease_end > {{now}}
