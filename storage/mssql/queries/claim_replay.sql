-- Returns the messages of the listed claims that are still held, so that a retried Claim request
-- receives them again (C14). Waits for rows that are being written.
-- Index: primary key.
SELECT {{message_columns}}, m.payload
FROM OPENJSON(@list) WITH (id bigint '$[0]', token uniqueidentifier '$[1]') AS j
INNER LOOP JOIN queuebox.message AS m WITH (READCOMMITTEDLOCK, FORCESEEK, INDEX (message_id)) ON m.id = j.id
WHERE m.queue_id = @queue_id
  AND m.state = 1
  AND m.token = j.token
  AND m.lease_end > {{now}}
