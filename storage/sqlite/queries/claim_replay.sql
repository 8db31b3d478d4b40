-- Returns the message (?1 queue id, ?2 position) if token ?3 still passes the fence (C14).
SELECT token, position, queue_id, idempotency_key, payload_bytes, {{content_columns}},
       coalesce((SELECT k.key FROM ordering_key AS k WHERE k.id = key_id), ''), priority, state, outcome,
       attempt, max_attempts, create_time, ready_time, expire_time, last_error, reason_code, worker_id, lease_end, payload
FROM message
WHERE position = ?2 AND queue_id = ?1
  AND state = 1
  AND token = ?3
  AND lease_end > {{now}}
