-- Enqueues a message in a client transaction by appending it to incoming; the server ingests it
-- after the commit (E12). Only the payload is required, and times are Unix milliseconds. A missing
-- queue raises queue_not_found. Each placeholder appears once, in order. The text starts
-- with INSERT rather than WITH because some drivers use the first keyword to begin a transaction
-- implicitly.
-- Index: the unique index on queue.name.
INSERT INTO incoming (queue_id, create_time, delay, available_time, expire_time, priority, max_attempts, idempotency_key,
    ordering_key, wire_bytes, payload_limit, content_type, attributes, payload)
WITH params AS (
    SELECT CAST(? AS BLOB) AS payload, CAST(coalesce(?, '') AS TEXT) AS content_type, ? AS attributes,
        CAST(coalesce(?, '') AS TEXT) AS idempotency_key, CAST(coalesce(?, '') AS TEXT) AS ordering_key,
        coalesce(?, 0) AS priority, ? AS delay_ms, ? AS available_time, coalesce(?, 0) AS max_attempts, ? AS expire_time
)
SELECT {{client_queue}}, {{client_now}}, delay_ms, available_time, expire_time,
    priority, max_attempts, idempotency_key, ordering_key,
    length(payload) + 3277 /* queue_name */ + length(CAST(content_type AS BLOB)) + length(CAST(idempotency_key AS BLOB))
        + length(CAST(ordering_key AS BLOB))
        + coalesce((SELECT sum(length(CAST(key AS BLOB)) + length(CAST(value AS BLOB)) + 16) FROM json_each(params.attributes)), 0),
    1048576 /* max_payload_bytes */, content_type, attributes, payload
FROM params
