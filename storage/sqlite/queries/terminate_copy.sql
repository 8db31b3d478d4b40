-- Copies unleased messages among ?1 to the dead table. If ?2 is true, all are cancelled. Otherwise
-- it copies those that have a cancellation request (S14), have expired (E7) or whose final lease
-- has expired (C18). The token is kept with action 0, so that its claim is reported as lost. The
-- caller deletes the live rows in the same transaction.
-- Index: primary key.
INSERT INTO dead ({{copied_columns}},
    position, state, finish_time, token, action, dead_reason, attempt, max_attempts, priority, ready_time,
    expire_time, last_error, reason_code, ordering_key, wire_bytes)
SELECT {{copied_columns "m"}},
    m.position, CASE WHEN ?2 OR m.cancel_requested THEN 5 ELSE 4 END, {{now}}, m.token, 0,
    CASE WHEN ?2 OR m.cancel_requested THEN 0
        WHEN m.expire_time <= {{now}} THEN 4
        ELSE 3 END,
    m.attempt, m.max_attempts, m.priority, m.ready_time, m.expire_time, m.last_error, m.reason_code,
    coalesce((SELECT k.key FROM ordering_key AS k WHERE k.id = m.key_id), ''), m.wire_bytes
FROM json_each(?1) AS j
CROSS JOIN message AS m
WHERE m.position = j.value
  AND CASE m.state WHEN 0 THEN 1
                   WHEN 1 THEN m.lease_end <= {{now}}
                   ELSE 0 END
  AND (?2 OR m.cancel_requested OR m.expire_time <= {{now}}
       OR m.state = 1 AND m.max_attempts > 0 AND m.attempt >= m.max_attempts)
RETURNING position, state, dead_reason
