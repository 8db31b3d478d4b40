-- Returns the messages of the listed claims that are still held, so that a retried Claim request
-- receives them again (C14).
-- Index: primary key.
SELECT {{message_columns}}, m.payload
FROM JSON_TABLE(:list, '$[*]' COLUMNS (id BIGINT PATH '$[0]', token CHAR(32) PATH '$[1]')) AS j
STRAIGHT_JOIN message AS m FORCE INDEX (PRIMARY) ON m.id = j.id
WHERE m.queue_id = :queue_id
  AND m.state = 1
  AND m.token = UNHEX(j.token)
  AND m.lease_end > {{now}}
