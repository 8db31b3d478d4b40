-- The columns of live message m, in the order that sqlengine scans them. A statement that includes
-- this fragment must select the payload next. The ordering key is read without a lock, because its
-- name never changes and its row is not deleted while it has live messages.
-- Indexes: primary keys.
m.id, m.queue_id, m.key_id, m.token, m.state, m.outcome, m.neg_priority, m.attempt, m.max_attempts, m.payload_bytes,
    m.idempotency_key, {{content_columns "m"}},
    (SELECT k.name FROM queuebox.ordering_key AS k WITH (NOLOCK, FORCESEEK, INDEX (ordering_key_key))
        WHERE k.key_id = m.key_id) AS ordering_key,
    m.create_time, m.ready_time, m.expire_time, m.lease_end, m.last_error, m.reason_code, m.worker_id, m.claim_time
