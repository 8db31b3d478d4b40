-- Records the dead message that blocks each ordering key. If a key is already blocked, blocked_by
-- keeps the greater position. The caller has locked the keys.
-- Index: primary key.
UPDATE JSON_TABLE(:list, '$[*]' COLUMNS (key_id BIGINT PATH '$[0]', position BIGINT PATH '$[1]')) AS j
STRAIGHT_JOIN ordering_key AS k FORCE INDEX (PRIMARY) ON k.key_id = j.key_id
SET k.blocked_by = GREATEST(COALESCE(k.blocked_by, 0), j.position)
