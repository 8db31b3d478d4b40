-- Undoes claims that never reached their worker (C15). The delivery does not count as an attempt,
-- the message is ready at once and no settlement is recorded. The caller has locked the rows.
-- Index: primary key.
UPDATE JSON_TABLE(:list, '$[*]' COLUMNS (queue_id BIGINT PATH '$[0]', id BIGINT PATH '$[1]', token CHAR(32) PATH '$[2]')) AS j
STRAIGHT_JOIN message AS m FORCE INDEX (PRIMARY) ON m.id = j.id
SET m.state = 0, m.stage = 0, m.ready_time = {{now}}, m.attempt = m.attempt - 1,
    m.token = NULL, m.lease_end = NULL, m.lease_us = NULL, m.claim_time = NULL
WHERE m.queue_id = j.queue_id
  AND m.state = 1
  AND m.token = UNHEX(j.token)
  AND m.lease_end > {{now}}
