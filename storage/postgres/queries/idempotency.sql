-- Reserves and looks up idempotency keys, before the statements in enqueue.sql insert the messages.

-- name: enqueue_new_keys
-- Fast path for enqueue_keys when no idempotency key exists yet. It assigns positions and inserts
-- the keys in the same way. :key_count is the number of keys, which must be distinct.
--
-- If it inserts every key, it stores the positions in the setting queuebox.positions for the
-- statement that inserts the messages. Otherwise it stores an empty array there.
--
-- If a key already exists, it writes nothing. If a concurrent transaction commits one of the keys
-- first, it lists the rows that it did insert in queuebox.undo, for enqueue_new_keys_undo. Failing
-- instead would write an error to the database's log for an ordinary duplicate.
--
-- Index: idempotency_key_pkey.
WITH item AS MATERIALIZED (
    SELECT u.*, nextval('queuebox.message_position') + coalesce(u.position_offset, 0) AS position
    FROM (
        SELECT unnest(:queue_ids::bigint[]) AS queue_id, unnest(:keys::text[]) AS key,
            unnest(:hashes::bytea[]) AS content_hash, unnest(:offsets::smallint[]) AS position_offset
    ) u
    WHERE NOT EXISTS (
        SELECT FROM (SELECT unnest(:queue_ids::bigint[]) AS queue_id, unnest(:keys::text[]) AS key) w
        -- LIMIT forces one index lookup per key, as in enqueue_keys_read.
        CROSS JOIN LATERAL (
            SELECT FROM queuebox.idempotency_key k WHERE k.queue_id = w.queue_id AND k.key = w.key COLLATE "C" LIMIT 1
        ) k
    )
),
inserted AS (
    INSERT INTO queuebox.idempotency_key (queue_id, key, position, create_time, content_hash)
    SELECT queue_id, key, position, statement_timestamp(), content_hash
    FROM item
    WHERE key <> ''
    ORDER BY queue_id, key COLLATE "C"
    ON CONFLICT (queue_id, key) DO NOTHING
    RETURNING ctid AS tid
)
SELECT set_config('queuebox.positions',
    CASE WHEN count(*) = :key_count::bigint THEN ARRAY(SELECT position FROM item)::text ELSE '{}' END, true) IS NULL,
    set_config('queuebox.undo',
        CASE WHEN count(*) BETWEEN 1 AND :key_count::bigint - 1 THEN array_agg(tid)::text ELSE '{}' END, true) IS NULL
FROM inserted

-- name: enqueue_new_keys_undo
-- Deletes the idempotency keys that enqueue_new_keys inserted, if it could not insert them all.
DELETE FROM queuebox.idempotency_key k
WHERE k.ctid = ANY (nullif(current_setting('queuebox.undo', true), '')::tid[])

-- part: new_positions
-- The positions that enqueue_new_keys assigned in this transaction. In later transactions, the
-- setting is an empty string, which is not a valid array, so nullif converts it to NULL.
nullif(current_setting('queuebox.positions', true), '')::bigint[]

-- name: enqueue_keys
-- Assigns message positions in input order and inserts the idempotency keys that do not exist yet.
-- :offsets holds each position's offset (see message_position); the caller has locked the keys.
-- Waits up to lock_timeout for an idempotency key inserted by an open transaction (E6). Keys are
-- inserted in sorted order so that batches cannot deadlock.
-- Index: idempotency_key_pkey.
WITH item AS MATERIALIZED (
    SELECT s.*, nextval('queuebox.message_position') + coalesce(s.position_offset, 0) AS position
    FROM (
        SELECT u.* FROM unnest(:queue_ids::bigint[], :keys::text[], :hashes::bytea[], :offsets::smallint[])
            WITH ORDINALITY AS u (queue_id, key, content_hash, position_offset, ord)
        ORDER BY u.ord
    ) s
),
wanted AS (
    SELECT DISTINCT ON (queue_id, key COLLATE "C") queue_id, key, content_hash, position
    FROM item
    WHERE key <> ''
    ORDER BY queue_id, key COLLATE "C", ord
),
taken AS (
    INSERT INTO queuebox.idempotency_key (queue_id, key, position, create_time, content_hash)
    SELECT queue_id, key, position, clock_timestamp(), content_hash
    FROM wanted
    ORDER BY queue_id, key COLLATE "C"
    ON CONFLICT (queue_id, key) DO NOTHING
    RETURNING 1
)
SELECT ord, position, (SELECT count(*) FROM taken) AS inserted FROM item

-- name: enqueue_keys_lock
-- Locks idempotency keys in sorted order. This must be a separate statement between enqueue_keys
-- and enqueue_keys_read, because a statement that waits for a lock still reads other rows from the
-- snapshot taken before the wait.
-- Index: idempotency_key_pkey.
SELECT 1
FROM (
    SELECT DISTINCT u.queue_id, u.key COLLATE "C" AS key
    FROM unnest(:queue_ids::bigint[], :keys::text[]) AS u (queue_id, key)
    WHERE u.key <> ''
    ORDER BY 1, 2
) w
CROSS JOIN LATERAL (
    SELECT 1 FROM queuebox.idempotency_key k WHERE k.queue_id = w.queue_id AND k.key = w.key FOR UPDATE
) k

-- name: enqueue_keys_read
-- Returns the position, content hash, state and create time of the message that owns each
-- idempotency key. The state is NULL if the message is gone or past retention, which frees the key
-- (E5). An enqueue locks the keys in an earlier statement.
-- For a message with a settlement mark, the state is the one that the settlement will produce.
-- Indexes: idempotency_key_pkey and the position index of each message table.
WITH wanted AS MATERIALIZED (
    SELECT DISTINCT u.queue_id, u.key COLLATE "C" AS key
    FROM unnest(:queue_ids::bigint[], :keys::text[]) AS u (queue_id, key)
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
    SELECT {{visible_state}} AS state, m.create_time
    FROM queuebox.message m
    WHERE {{join_message "h"}}
      -- A leftover message of a deleted queue does not count as a duplicate (I2).
      AND (SELECT true FROM queuebox.queue q WHERE q.queue_id = h.queue_id)
) live ON true
LEFT JOIN LATERAL (
    SELECT {{state.completed}} AS state, c.create_time
    FROM queuebox.completed c JOIN queuebox.queue q ON q.queue_id = c.queue_id
    WHERE c.queue_id = h.queue_id AND c.position = h.position
      AND {{completed_is_retained}}
    LIMIT 1
) completed_row ON true
LEFT JOIN LATERAL (
    SELECT d.state, d.create_time
    FROM queuebox.dead d JOIN queuebox.queue q ON q.queue_id = d.queue_id
    WHERE d.queue_id = h.queue_id AND d.position = h.position
      AND {{dead_is_retained}}
    LIMIT 1
) dead_row ON true

-- name: enqueue_keys_reassign
-- Reassigns idempotency keys whose messages are gone or past retention (E5). The caller has locked
-- the keys.
-- Index: idempotency_key_pkey.
UPDATE queuebox.idempotency_key k
SET position = u.position, content_hash = u.content_hash, create_time = clock_timestamp()
FROM unnest(:queue_ids::bigint[], :keys::text[], :positions::bigint[], :hashes::bytea[])
    AS u (queue_id, key, position, content_hash)
WHERE k.queue_id = ANY (ARRAY[u.queue_id]) AND k.key = u.key COLLATE "C"
