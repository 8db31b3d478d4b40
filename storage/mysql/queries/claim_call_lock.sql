-- Locks and returns the claim_call rows with the listed claim ids. The lock prevents one
-- transaction from undoing a Claim request while another returns its messages to a retry (C15).
-- Waits for uncommitted rows.
-- Index: primary key.
SELECT c.claim_id, c.worker_id, c.replayed, c.held
FROM JSON_TABLE(:list, '$[*]' COLUMNS (claim_id CHAR(32) PATH '$[0]')) AS j
STRAIGHT_JOIN claim_call AS c FORCE INDEX (PRIMARY) ON c.queue_id = :queue_id AND c.claim_id = UNHEX(j.claim_id)
FOR UPDATE /*!80000 OF c */
