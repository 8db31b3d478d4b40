-- Marks the listed claim_call rows as replayed: a retry of the Claim request has received their
-- messages, so the claims must no longer be undone (C15). The caller has locked the rows.
-- Index: primary key.
UPDATE JSON_TABLE(:list, '$[*]' COLUMNS (claim_id CHAR(32) PATH '$[0]')) AS j
STRAIGHT_JOIN claim_call AS c FORCE INDEX (PRIMARY) ON c.queue_id = :queue_id AND c.claim_id = UNHEX(j.claim_id)
SET c.replayed = 1
WHERE c.replayed = 0
