-- Inserts a message. For a batch, the caller repeats the VALUES list. InnoDB treats that as a
-- simple insert and assigns consecutive ids in every innodb_autoinc_lock_mode.
--
-- The subquery blocks the deletion of the queue until the transaction ends (I3). If the queue is
-- already deleted, the insert violates NOT NULL on queue_id.
-- Index: queue_guard_id.
INSERT INTO message (queue_id, stage, neg_priority, ready_time, create_time, expire_time, key_id, max_attempts, payload_bytes,
    wire_bytes, content_type, idempotency_key, attributes, metadata, payload)
VALUES ((SELECT g.queue_id FROM queue_guard AS g WHERE g.queue_id = :queue_id LOCK IN SHARE MODE),
    :stage, :neg_priority, :ready_time, :create_time, :expire_time, :key_id, :max_attempts, :payload_bytes,
    :wire_bytes, :content_type, :idempotency_key, :attributes, :metadata, :payload)
