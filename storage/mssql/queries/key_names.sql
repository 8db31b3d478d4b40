-- Returns the queue and name of each listed ordering key, so that the caller can lock the keys in
-- sorted order and avoid deadlocks. Takes no locks. It may read uncommitted rows, so the caller
-- rechecks the result.
-- Index: primary key.
SELECT k.key_id, k.queue_id, k.name
FROM OPENJSON(@list) WITH (key_id bigint '$[0]') AS j
INNER LOOP JOIN queuebox.ordering_key AS k WITH (NOLOCK, FORCESEEK, INDEX (ordering_key_key)) ON k.key_id = j.key_id
OPTION (FORCE ORDER)
