-- Confirms under row locks that the listed leases have expired. A locked row is skipped, because an
-- uncommitted renewal or settlement mark may hold it.
-- Index: message_id.
SELECT m.id
FROM OPENJSON(@list) WITH (id bigint '$[0]') AS j
INNER LOOP JOIN queuebox.message AS m WITH (UPDLOCK, READPAST, ROWLOCK) ON m.id = j.id
WHERE m.state = 1 AND m.lease_end <= {{now}};
