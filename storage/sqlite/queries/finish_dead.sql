-- Copies the marked message ?1 to the dead table with state ?2. The caller deletes the live row in
-- the same transaction.
-- Index: primary key.
INSERT INTO dead ({{copied_columns}},
    position, state, finish_time, token, action, dead_reason, attempt, max_attempts, priority, ready_time,
    expire_time, last_error, reason_code, ordering_key, wire_bytes)
SELECT {{copied_columns}},
    position, ?2, settle_time, token, mark_action, mark_dead_reason, attempt, max_attempts, priority,
    ready_time, expire_time, coalesce(mark_error, ''), coalesce(mark_reason_code, ''),
    coalesce((SELECT k.key FROM ordering_key AS k WHERE k.id = key_id), ''), wire_bytes
FROM message
WHERE position = ?1 AND state = 3
