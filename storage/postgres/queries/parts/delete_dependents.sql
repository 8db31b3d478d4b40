-- Deletes the idempotency keys and settlement history of the messages in the CTE named "locked".
-- The CTE named "deletable" lists the messages that the including statement may then delete. It
-- omits messages whose idempotency key is locked by another transaction.
--
-- The idempotency key is checked with a scalar subquery, because PostgreSQL 18 evaluates NOT EXISTS
-- under OR by reading all keys.
keys AS MATERIALIZED (
    SELECT k.queue_id, k.key, k.position
    FROM locked l
    JOIN queuebox.idempotency_key k ON k.queue_id = l.queue_id AND k.key = l.idempotency_key AND k.position = l.position
    FOR UPDATE OF k SKIP LOCKED
),
deletable AS MATERIALIZED (
    SELECT l.* FROM locked l
    WHERE l.idempotency_key IS NULL
       OR EXISTS (SELECT 1 FROM keys k WHERE k.position = l.position)
       OR (SELECT k.position FROM queuebox.idempotency_key k
           WHERE k.queue_id = l.queue_id AND k.key = l.idempotency_key) IS DISTINCT FROM l.position
),
freed AS (
    DELETE FROM queuebox.idempotency_key k USING keys
    WHERE k.queue_id = keys.queue_id AND k.key = keys.key
),
history AS (
    DELETE FROM queuebox.settlement s USING deletable g
    WHERE s.queue_id = g.queue_id AND s.position = g.position
),
