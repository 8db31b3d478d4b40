-- Deletes the dead and canceled messages $10 of queue $1 with their idempotency keys and history,
-- skipping locked rows. A message that blocks an ordering key is deleted only if this transaction
-- has locked the key; promote.sql then unblocks it (O7).
-- The filter is rechecked under the lock, because a message can be redriven and fail again.
-- $11 lists the expected create times, because a failover can reassign a position (I4).
-- Indexes: dead_pkey, ordering_key_name_key, idempotency_key_pkey, settlement_pkey.
WITH locked_keys AS MATERIALIZED (
    SELECT string_to_array(current_setting('queuebox.keys', true), ',')::bigint[] AS ids
),
locked AS MATERIALIZED (
    SELECT a.queue_id, a.position, a.create_time, a.idempotency_key
    FROM unnest($10::bigint[], $11::timestamptz[]) AS u (position, create_time)
    JOIN queuebox.dead a ON a.queue_id = $1::bigint AND a.position = u.position AND a.create_time = u.create_time
        AND {{filter}}
    WHERE a.ordering_key IS NULL
       OR (SELECT k.blocked_by = a.position AND NOT coalesce(k.key_id = ANY ((SELECT m.ids FROM locked_keys m)::bigint[]), false)
           FROM queuebox.ordering_key k
           WHERE k.queue_id = a.queue_id AND k.name = a.ordering_key) IS NOT TRUE
    FOR UPDATE OF a SKIP LOCKED
),
{{delete_dependents}}
deleted AS (
    DELETE FROM queuebox.dead d USING deletable g
    WHERE d.queue_id = g.queue_id AND d.position = g.position
    RETURNING 1
)
SELECT clock_timestamp(), (SELECT count(*) FROM deleted)
