-- Inserts a message. For a batch, the caller repeats the VALUES list. InnoDB treats that as a
-- simple insert and assigns consecutive ids in every innodb_autoinc_lock_mode.
INSERT INTO message (queue_id, stage, neg_priority, ready_time, create_time, expire_time, key_id, max_attempts, payload_bytes,
    wire_bytes, content_type, idempotency_key, attributes, metadata, payload)
VALUES (:queue_id, :stage, :neg_priority, :ready_time, :create_time, :expire_time, :key_id, :max_attempts, :payload_bytes,
    :wire_bytes, :content_type, :idempotency_key, :attributes, :metadata, :payload)
