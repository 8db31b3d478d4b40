-- Returns the claims that were granted to claim id $2 on queue $1 and are still held, with their
-- original tokens and lease ends (C14). Runs after claim_replayed.sql in the same transaction.
-- Indexes: claim_call_pkey, message_pkey.
SELECT m.token, m.worker_id, m.position, m.idempotency_key, m.payload, {{content_columns "m"}},
    m.priority, m.attempt, m.max_attempts, m.create_time, m.ready_time, m.expire_time, m.last_error,
    m.reason_code, m.lease_end,
    (SELECT k.name FROM queuebox.ordering_key k WHERE k.key_id = m.key_id), m.claim_time
FROM queuebox.claim_call c
CROSS JOIN LATERAL unnest(c.positions, c.tokens) WITH ORDINALITY AS held (position, token, ord)
JOIN queuebox.message m ON m.queue_id = c.queue_id AND m.position = held.position
    AND CASE WHEN m.token = held.token THEN m.state = 1 AND m.lease_end > clock_timestamp() ELSE false END
WHERE c.queue_id = $1 AND c.claim_id = $2
ORDER BY held.ord
