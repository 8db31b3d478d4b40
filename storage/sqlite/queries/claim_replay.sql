-- Returns the message at position ?2 of queue ?1 for a claim replay, if the claim with token ?3 is
-- still held (C14).
SELECT {{message_columns}}, m.payload
FROM message AS m
WHERE {{matches_ref}}
  AND state = 1
  AND token = ?3
  AND lease_end > {{now}}
