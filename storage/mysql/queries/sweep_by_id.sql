-- Returns the listed messages that the sweep must move to the dead table: at :now, they have no
-- active lease and can never be claimed again. Leaves no rows locked.
-- Index: primary key.
SELECT m.id, m.queue_id, m.key_id, m.payload_bytes
FROM JSON_TABLE(:list, '$[*]' COLUMNS (id BIGINT PATH '$[0]', queue_id BIGINT PATH '$[1]')) AS j
STRAIGHT_JOIN message AS m FORCE INDEX (PRIMARY) ON m.id = j.id AND m.queue_id = j.queue_id
WHERE {{terminal}}
