-- Returns the message (?1 queue id, ?2 position) if token ?3 still passes the fence (C14).
SELECT {{message_columns}}, m.payload
FROM message AS m
WHERE {{matches_ref}}
  AND state = 1
  AND token = ?3
  AND lease_end > {{now}}
