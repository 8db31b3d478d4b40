-- Copies a revoked message to the dead table with state ?3 and dead reason ?4, refunding the
-- attempt if ?5 is true. Action 5 makes the claim report as lost rather than settled. The caller
-- deletes the live row in the same transaction.
-- Index: primary key.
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
