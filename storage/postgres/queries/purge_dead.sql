-- Deletes the dead and canceled messages $2 of queue $1 with their idempotency keys and history,
-- skipping locked rows. Finished rows never change, so the filter is not rechecked. A message that
-- blocks an ordering key is deleted only if this transaction has locked the key; promote.sql then
-- unblocks it (O7).
-- $3 holds the create time that each message must have (I4).
-- Indexes: dead_pkey, ordering_key_name_key, idempotency_key_pkey, settlement_pkey.
WITH locked_keys AS MATERIALIZED (
    SELECT string_to_array(current_setting('queuebox.keys', true), ',')::bigint[] AS ids
),
locked AS MATERIALIZED (
    SELECT d.queue_id, d.position, d.create_time, d.idempotency_key
    FROM unnest($2::bigint[], $3::timestamptz[]) AS u (position, create_time)
    JOIN queuebox.dead d ON d.queue_id = $1::bigint AND d.position = u.position AND d.create_time = u.create_time
    WHERE d.ordering_key IS NULL
       OR (SELECT k.blocked_by = d.position AND NOT coalesce(k.key_id = ANY ((SELECT m.ids FROM locked_keys m)::bigint[]), false)
           FROM queuebox.ordering_key k
           WHERE k.queue_id = d.queue_id AND k.name = d.ordering_key) IS NOT TRUE
    FOR UPDATE OF d SKIP LOCKED
),
{{delete_dependents}}
deleted AS (
    DELETE FROM queuebox.dead d USING deletable g
    WHERE d.queue_id = g.queue_id AND d.position = g.position
    RETURNING 1
)
SELECT clock_timestamp(), (SELECT count(*) FROM deleted)
