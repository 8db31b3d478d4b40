-- Locks and returns the listed messages whose lease has expired. Skips locked rows, because another
-- transaction may be renewing or settling them.
-- Index: primary key.
SELECT STRAIGHT_JOIN m.id
FROM JSON_TABLE(:list, '$[*]' COLUMNS (id BIGINT PATH '$[0]')) AS j
JOIN message AS m FORCE INDEX (PRIMARY) ON m.id = j.id
WHERE m.state = 1 AND m.lease_end <= {{now}}
FOR UPDATE /*!80000 OF m */ SKIP LOCKED
