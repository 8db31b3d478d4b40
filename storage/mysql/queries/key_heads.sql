-- Locks the listed messages, such as the old and new heads of ordering keys. Returns each
-- message's stage and whether the message is free, meaning that it is pending or its lease has
-- expired. Skips locked rows.
-- Index: primary key.
SELECT m.id, m.stage, COALESCE(m.state = 0 OR (m.state = 1 AND m.lease_end <= {{now}}), 0) AS free, {{now}}
FROM JSON_TABLE(:list, '$[*]' COLUMNS (id BIGINT PATH '$[0]')) AS j
STRAIGHT_JOIN message AS m FORCE INDEX (PRIMARY) ON m.id = j.id
FOR UPDATE /*!80000 OF m */ SKIP LOCKED
