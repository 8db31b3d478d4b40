-- Inserts one message. The ready time ?4 must not be in the past.
INSERT INTO message (id, queue_id, stage, priority, ready_time, max_attempts, create_time, expire_time, wire_bytes,
                     content_type, idempotency_key, key_id, attributes, payload_bytes, payload, metadata)
VALUES (?1, ?2, ?3, ?5, ?4, ?6, ?7, ?8, ?9,
        ?10, ?11, ?12, ?13, ?14, ?15, ?16)
