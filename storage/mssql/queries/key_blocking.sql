-- Takes a list of dead messages, as (ordering key id, position) pairs. Returns those that block
-- their ordering key because the queue uses BLOCK_ON_DEAD (O7). Uses NOLOCK so that it never waits
-- for a queue update.
-- Indexes: primary keys.
SELECT j.key_id, j.position
FROM OPENJSON(@list) WITH (key_id bigint '$[0]', position bigint '$[1]') AS j
INNER LOOP JOIN queuebox.ordering_key AS k WITH (NOLOCK, FORCESEEK, INDEX (ordering_key_key)) ON k.key_id = j.key_id
INNER LOOP JOIN queuebox.queue AS q WITH (NOLOCK, FORCESEEK, INDEX (queue_key)) ON q.queue_id = k.queue_id
WHERE q.ordering_mode = 2
OPTION (FORCE ORDER)
