-- Returns the position, content hash, state and create time of the message that owns each
-- idempotency key. The state is NULL if the message is gone or past retention, which frees the key
-- (E5). An enqueue locks the keys in an earlier statement.
-- For a message with a settlement mark, the state is the one that the settlement will produce.
-- Indexes: idempotency_key_pkey and the position index of each message table.
WITH wanted AS MATERIALIZED (
    SELECT DISTINCT u.queue_id, u.key COLLATE "C" AS key
    FROM unnest($1::bigint[], $2::text[]) AS u (queue_id, key)
    WHERE u.key <> ''
),
locked AS MATERIALIZED (
    SELECT k.queue_id, k.key, k.position, k.content_hash
    FROM wanted w CROSS JOIN LATERAL (
        -- LIMIT forces one index lookup per key. Without it, a plan that was cached while the table
        -- was empty would read all keys.
        SELECT k.queue_id, k.key, k.position, k.content_hash
        FROM queuebox.idempotency_key k WHERE k.queue_id = w.queue_id AND k.key = w.key LIMIT 1
    ) k
)
SELECT h.queue_id, h.key, h.position, h.content_hash,
    coalesce(live.state, completed_row.state, dead_row.state) AS state,
    coalesce(live.create_time, completed_row.create_time, dead_row.create_time) AS create_time
FROM locked h
LEFT JOIN LATERAL (
    SELECT CASE WHEN m.state = 3 THEN CASE m.outcome WHEN 1 THEN 2 WHEN 3 THEN 4 WHEN 5 THEN 5 ELSE 0 END
        ELSE m.state END AS state, m.create_time
    FROM queuebox.message m
    WHERE {{join_message "h"}}
      -- A leftover message of a deleted queue does not count as a duplicate (I2).
      AND (SELECT true FROM queuebox.queue q WHERE q.queue_id = h.queue_id)
) live ON true
LEFT JOIN LATERAL (
    SELECT 2 AS state, c.create_time
    FROM queuebox.completed c JOIN queuebox.queue q ON q.queue_id = c.queue_id
    WHERE c.queue_id = h.queue_id AND c.position = h.position
      AND c.finish_time + q.completed_retention_us * interval '1 microsecond' > clock_timestamp()
    LIMIT 1
) completed_row ON true
LEFT JOIN LATERAL (
    SELECT d.state, d.create_time
    FROM queuebox.dead d JOIN queuebox.queue q ON q.queue_id = d.queue_id
    WHERE d.queue_id = h.queue_id AND d.position = h.position
      AND CASE WHEN d.state = 5 THEN d.finish_time + q.completed_retention_us * interval '1 microsecond' > clock_timestamp()
          ELSE q.dead_retention_us = 0 OR d.finish_time + q.dead_retention_us * interval '1 microsecond' > clock_timestamp() END
) dead_row ON true
