-- Undoes claims that never reached their worker (C15). The delivery does not count as an attempt,
-- the message is ready at once and no settlement is recorded. The caller has locked the rows.
-- Index: primary key.
UPDATE m
SET state = 0, stage = 0, ready_time = {{now}}, attempt = m.attempt - 1,
    token = NULL, lease_end = NULL, lease_us = NULL, claim_time = NULL
FROM OPENJSON(@list) WITH (queue_id bigint '$[0]', id bigint '$[1]', token uniqueidentifier '$[2]') AS j
INNER LOOP JOIN queuebox.message AS m WITH (ROWLOCK, FORCESEEK, INDEX (message_id)) ON m.id = j.id
WHERE m.queue_id = j.queue_id
  AND m.state = 1
  AND m.token = j.token
  AND m.lease_end > {{now}};
SELECT @@ROWCOUNT AS changed;
