-- Copies the marked message ?1 to the completed table. The caller deletes the live row in the same
-- transaction.
-- Index: primary key.
INSERT INTO completed ({{copied_columns}},
    position, finish_time, token, attempt, max_attempts, priority, ready_time, expire_time, last_error,
    reason_code, ordering_key, result)
SELECT {{copied_columns "m"}},
    m.position, m.settle_time, m.token, m.attempt, m.max_attempts, m.priority, m.ready_time, m.expire_time,
    m.last_error, m.reason_code, coalesce((SELECT k.key FROM ordering_key AS k WHERE k.id = m.key_id), ''),
    m.mark_result
FROM message AS m
WHERE m.position = ?1 AND m.state = 3
