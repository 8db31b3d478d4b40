-- Deletes the claim_call rows of Claim requests that received no messages or are being unclaimed.
-- Rows that have been replayed are kept (C15). If a replay is in progress, the statement waits for
-- it.
-- Index: primary key.
DELETE c FROM JSON_TABLE(:list, '$[*]' COLUMNS (claim_id CHAR(32) PATH '$[0]')) AS j
STRAIGHT_JOIN claim_call AS c FORCE INDEX (PRIMARY) ON c.queue_id = :queue_id AND c.claim_id = UNHEX(j.claim_id)
WHERE c.replayed = 0
