-- Deletes the messages that parts/lock_pending.sql selects, with their idempotency keys and history.
-- promote.sql then chooses the next head of each ordering key.
-- Indexes: message_pkey, ordering_key_pkey, idempotency_key_pkey, settlement_pkey.
WITH {{lock_pending}},
{{delete_dependents}}
deleted AS (
    DELETE FROM queuebox.message m USING deletable g
    WHERE m.queue_id = g.queue_id AND m.position = g.position
    RETURNING 1
)
SELECT clock_timestamp(), (SELECT count(*) FROM deleted)
