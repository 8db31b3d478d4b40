-- Returns the listed incoming rows that have not been ingested or rejected, with their delays in
-- microseconds.
-- Index: primary key.
SELECT i.id, i.queue_id, i.create_time, 1000 * i.delay, i.available_time, i.expire_time, i.priority, i.max_attempts,
  i.idempotency_key, i.ordering_key, i.wire_bytes, {{content_columns "i"}}, i.payload
FROM {{listed_ids}}
CROSS JOIN incoming AS i ON i.id = j.value
WHERE i.refused IS NULL
