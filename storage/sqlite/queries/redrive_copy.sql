-- Copies the dead messages ?1, which the caller selected under the write lock, to the message
-- table. The first is ready in ?2 nanoseconds, and each further one ?3 nanoseconds later. ?4 is the
-- number of additional attempts; 0 uses the queue's setting.
--
-- Messages keep their position and attempt count. An expire time in the past is cleared, because
-- the message would otherwise expire again at once. The token of a claim that was never settled
-- (action 0) is kept, so that its worker is told that the lease expired. A message with an ordering
-- key is parked until it is promoted (O7).
--
-- Indexes: primary keys, unique (queue_id, key).
INSERT INTO message ({{copied_columns}},
    position, stage, priority, ready_time, key_id, token, attempt, max_attempts, expire_time, wire_bytes,
    last_error, reason_code)
SELECT {{copied_columns "d"}},
    d.position, CASE WHEN d.ordering_key <> '' THEN 2 WHEN (?2 + j.key * ?3) / 1000000 > 0 THEN 1 ELSE 0 END,
    d.priority, {{now}} + (?2 + j.key * ?3) / 1000000,
    CASE WHEN d.ordering_key <> '' THEN (SELECT k.id FROM ordering_key AS k WHERE k.queue_id = d.queue_id AND k.key = d.ordering_key) END,
    iif(d.action = 0, d.token, NULL), d.attempt,
    CASE WHEN ?4 > 0 THEN min(d.attempt + ?4, 2147483647)
        WHEN q.max_attempts > 0 THEN min(d.attempt + q.max_attempts, 2147483647)
        ELSE 0 END,
    iif(d.expire_time > {{now}}, d.expire_time, NULL), d.wire_bytes, d.last_error, d.reason_code
FROM json_each(?1) AS j CROSS JOIN dead AS d CROSS JOIN queue AS q ON q.id = d.queue_id
WHERE d.position = j.value
