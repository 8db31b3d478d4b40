-- Returns the unleased messages among ?1, a list of [queue id, position] pairs, that can no longer
-- be claimed.
-- Index: primary key.
SELECT m.position, m.payload_bytes
FROM json_each(?1) AS j
CROSS JOIN message AS m
WHERE m.position = json_extract(j.value, '$[1]') AND m.queue_id = json_extract(j.value, '$[0]')
  AND CASE m.state WHEN 0 THEN 1
                   WHEN 1 THEN m.lease_end <= {{now}}
                   ELSE 0 END
  AND (m.cancel_requested OR m.expire_time <= {{now}}
       OR m.state = 1 AND m.max_attempts > 0 AND m.attempt >= m.max_attempts)
