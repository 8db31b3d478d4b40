-- Takes a list of dead messages, as (ordering key id, position) pairs. Returns those that block
-- their ordering key because the queue uses BLOCK_ON_DEAD (O7).
-- Indexes: primary keys.
SELECT j.key_id, j.position
FROM JSON_TABLE(:list, '$[*]' COLUMNS (key_id BIGINT PATH '$[0]', position BIGINT PATH '$[1]')) AS j
STRAIGHT_JOIN ordering_key AS k FORCE INDEX (PRIMARY) ON k.key_id = j.key_id
STRAIGHT_JOIN queue AS q FORCE INDEX (PRIMARY) ON q.queue_id = k.queue_id
WHERE q.ordering_mode = 2
