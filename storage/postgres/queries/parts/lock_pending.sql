-- Defines the CTE "locked", which locks the pending messages $10 of queue $1. It skips locked rows
-- and rechecks the state and filter under the lock. A message with an ordering key is included only
-- if this transaction has locked the key.
-- $11 lists the expected create times, because a failover can reassign a position (I4).
locked_keys AS MATERIALIZED (
    SELECT string_to_array(current_setting('queuebox.keys', true), ',')::bigint[] AS ids
),
locked AS MATERIALIZED (
    SELECT m.queue_id, m.position, m.create_time, m.idempotency_key
    FROM unnest($10::bigint[], $11::timestamptz[]) AS u (position, create_time)
    JOIN queuebox.message m ON m.queue_id = $1::bigint AND m.position = u.position AND m.create_time = u.create_time
    CROSS JOIN LATERAL (
        SELECT m.position, m.state, 0::smallint AS dead_reason,
            (SELECT k.name FROM queuebox.ordering_key k WHERE k.key_id = m.key_id) AS ordering_key,
            m.reason_code, m.last_error, m.worker_id, m.create_time
    ) a
    WHERE m.state = 0 AND (m.key_id IS NULL OR m.key_id = ANY ((SELECT k.ids FROM locked_keys k)::bigint[]))
      AND {{filter}}
    FOR UPDATE OF m SKIP LOCKED
)
