-- Deletes the idempotency keys of completed messages before their partition (the hour from $2 to
-- $3) is dropped (E5). It processes $1 messages after ($4 queue id, $5 position). Returns the
-- number of locked keys that it skipped, and where to continue.
-- Indexes: completed_position, idempotency_key_pkey.
WITH lock AS MATERIALIZED (SELECT pg_try_advisory_xact_lock(7420742074207423) AS acquired),
page AS MATERIALIZED (
    SELECT c.queue_id, c.position, c.idempotency_key
    FROM queuebox.completed c
    WHERE c.finish_time >= $2::timestamptz AND c.finish_time < $3::timestamptz
      AND (c.queue_id, c.position) > ($4::bigint, $5::bigint)
      AND (SELECT acquired FROM lock)
    ORDER BY c.queue_id, c.position
    LIMIT $1::bigint
),
referenced AS MATERIALIZED (
    SELECT k.queue_id, k.key
    FROM page p
    JOIN queuebox.idempotency_key k ON k.queue_id = p.queue_id AND k.key = p.idempotency_key AND k.position = p.position
),
keys AS MATERIALIZED (
    SELECT k.queue_id, k.key
    FROM page p
    JOIN queuebox.idempotency_key k ON k.queue_id = p.queue_id AND k.key = p.idempotency_key AND k.position = p.position
    FOR UPDATE OF k SKIP LOCKED
),
freed AS (
    DELETE FROM queuebox.idempotency_key k USING keys
    WHERE k.queue_id = keys.queue_id AND k.key = keys.key
)
SELECT lock.acquired, (SELECT count(*) FROM referenced) - (SELECT count(*) FROM keys), last.queue_id, last.position
FROM lock
LEFT JOIN LATERAL (
    SELECT p.queue_id, p.position FROM page p
    WHERE (SELECT count(*) FROM page) >= $1::bigint
    ORDER BY p.queue_id DESC, p.position DESC LIMIT 1
) last ON true
