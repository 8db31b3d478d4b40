-- Copies a message whose claim was taken away to the dead ones, in the state ?3, for the reason
-- ?4, the attempt refunded where ?5 is set. The action 5 says that its token is lost, not settled.
-- The caller removes the live row in the same transaction. Leans on the primary key.
INSERT INTO dead ({{copied_columns}},
    position, state, finish_time, token, action, dead_reason, attempt, max_attempts, priority, ready_time,
    expire_time, last_error, reason_code, ordering_key, wire_bytes)
SELECT {{copied_columns}},
    position, ?3, {{now}}, token, 5, ?4, attempt - iif(?5, 1, 0), max_attempts, priority, ready_time,
    expire_time, last_error, reason_code,
    coalesce((SELECT k.key FROM ordering_key AS k WHERE k.id = key_id), ''), wire_bytes
FROM message
WHERE position = ?2 AND queue_id = ?1
RETURNING finish_time
