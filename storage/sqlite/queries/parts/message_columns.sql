-- The columns of live message m, in the order that sqlengine scans them. The payload must follow.
m.id, m.queue_id, m.key_id, m.token, m.state, m.outcome, -m.priority, m.attempt, m.max_attempts, m.payload_bytes,
  m.idempotency_key, {{content_columns "m"}}, {{key_name}},
  m.create_time, m.ready_time, m.expire_time, m.lease_end, m.last_error, m.reason_code, m.worker_id, m.claim_time
