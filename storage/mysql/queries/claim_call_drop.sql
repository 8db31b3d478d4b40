-- Deletes calls that received no messages or are being unclaimed, unless they have been replayed
-- (C15). Waits for a replay in progress.
-- Index: primary key.
DELETE c FROM JSON_TABLE(:list, '$[*]' COLUMNS (claim_id CHAR(32) PATH '$[0]')) AS j
STRAIGHT_JOIN claim_call AS c FORCE INDEX (PRIMARY) ON c.queue_id = :queue_id AND c.claim_id = UNHEX(j.claim_id)
WHERE c.replayed = 0
