-- Returns the ids of the listed ordering keys that exist. Takes no locks. It may read uncommitted
-- rows, so the caller rechecks the result.
-- Index: ordering_key_name.
SELECT k.key_id, k.queue_id, k.name
FROM OPENJSON(@list) WITH (queue_id bigint '$[0]', name varbinary(max) '$[1]') AS j
INNER LOOP JOIN queuebox.ordering_key AS k WITH (NOLOCK, FORCESEEK, INDEX (ordering_key_name))
    ON k.queue_id = j.queue_id AND k.name = CAST(j.name AS varbinary(255))
OPTION (FORCE ORDER)
