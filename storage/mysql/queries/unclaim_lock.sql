-- Locks the messages of the listed claims before they are undone (C15). Fails if a row is locked.
-- Skipping the row would leave a lease that no worker holds, and waiting could deadlock with a
-- retry of the claim.
-- Index: primary key.
SELECT j.ord, m.lease_end
FROM JSON_TABLE(:list, '$[*]' COLUMNS (ord INT PATH '$[0]', queue_id BIGINT PATH '$[1]', id BIGINT PATH '$[2]',
    token CHAR(32) PATH '$[3]')) AS j
STRAIGHT_JOIN message AS m FORCE INDEX (PRIMARY) ON m.id = j.id
WHERE m.queue_id = j.queue_id AND m.state = 1 AND m.token = UNHEX(j.token)
FOR UPDATE /*!80000 OF m */ NOWAIT
