-- Confirms under row locks that the listed leases have expired. A locked row is skipped, because an
-- uncommitted renewal or settlement mark may hold it.
-- Index: primary key.
SELECT STRAIGHT_JOIN m.id
FROM JSON_TABLE(:list, '$[*]' COLUMNS (id BIGINT PATH '$[0]')) AS j
JOIN message AS m FORCE INDEX (PRIMARY) ON m.id = j.id
WHERE m.state = 1 AND m.lease_end <= {{now}}
FOR UPDATE /*!80000 OF m */ SKIP LOCKED
