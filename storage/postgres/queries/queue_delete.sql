-- Deletes queue $1 and records it in deleted_queue, if the queue is empty or $2 (force) is true.
-- Returns whether the deletion was allowed and whether it happened. The caller has run
-- queue_delete_lock.sql.
-- Indexes: message_pkey, dead_finish, queue_pkey. The incoming table is small and is scanned.
WITH checked AS MATERIALIZED (
    SELECT $2::boolean OR NOT (
        EXISTS (SELECT 1 FROM queuebox.message m WHERE m.queue_id = $1::bigint)
        OR EXISTS (SELECT 1 FROM queuebox.dead d WHERE d.queue_id = $1 AND d.state = 4)
        OR EXISTS (SELECT 1 FROM queuebox.incoming i WHERE i.queue_id = $1)) AS allowed
),
deleted AS (
    DELETE FROM queuebox.queue q WHERE q.queue_id = $1 AND (SELECT c.allowed FROM checked c) RETURNING q.queue_id
),
tombstone AS (
    INSERT INTO queuebox.deleted_queue (queue_id, delete_time) SELECT d.queue_id, clock_timestamp() FROM deleted d
)
SELECT c.allowed, EXISTS (SELECT 1 FROM deleted) FROM checked c
