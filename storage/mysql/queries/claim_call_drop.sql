-- Deletes the claim_call rows of Claim requests that received no messages or are being undone
-- because the worker disconnected. A row is kept if a retry of the request has already received its
-- messages (C15). If such a retry is in progress, the statement waits for it.
-- Index: primary key.
DELETE c FROM JSON_TABLE(:list, '$[*]' COLUMNS (claim_id CHAR(32) PATH '$[0]')) AS j
STRAIGHT_JOIN claim_call AS c FORCE INDEX (PRIMARY) ON c.queue_id = :queue_id AND c.claim_id = UNHEX(j.claim_id)
WHERE c.replayed = 0
