-- Deletes the completed messages of queue $1 at positions $2, with their idempotency keys and
-- settlement history. Skips locked rows.
-- $3 lists the expected create times, because a failover can reassign a position (I4).
-- Indexes: completed_pkey, idempotency_key_pkey, settlement_pkey.
WITH locked AS MATERIALIZED (
    SELECT c.*
    FROM unnest($2::bigint[], $3::timestamptz[]) AS u (position, create_time) CROSS JOIN LATERAL (
        SELECT c.ctid AS tid, c.queue_id, c.position, c.idempotency_key
        FROM queuebox.completed c
        WHERE c.queue_id = $1::bigint AND c.position = u.position AND c.create_time = u.create_time
        FOR UPDATE SKIP LOCKED
    ) c
),
{{delete_dependents}}
deleted AS (
    DELETE FROM queuebox.completed c WHERE c.ctid = ANY (ARRAY(SELECT g.tid FROM deletable g))
    RETURNING 1
)
SELECT clock_timestamp(), (SELECT count(*) FROM deleted)
