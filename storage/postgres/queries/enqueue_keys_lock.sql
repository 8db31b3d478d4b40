-- Locks idempotency keys in sorted order. This must be a separate statement between
-- enqueue_keys.sql and enqueue_keys_read.sql, because a statement that waits for a lock still reads
-- other rows from the snapshot taken before the wait.
-- Index: idempotency_key_pkey.
SELECT 1
FROM (
    SELECT DISTINCT u.queue_id, u.key COLLATE "C" AS key
    FROM unnest($1::bigint[], $2::text[]) AS u (queue_id, key)
    WHERE u.key <> ''
    ORDER BY 1, 2
) w
CROSS JOIN LATERAL (
    SELECT 1 FROM queuebox.idempotency_key k WHERE k.queue_id = w.queue_id AND k.key = w.key FOR UPDATE
) k
