-- Locks and returns the claim_call rows with the listed claim ids. The lock prevents one
-- transaction from undoing a Claim request while another returns its messages to a retry (C15).
-- Waits for uncommitted rows.
-- Index: claim_call_id.
SELECT c.claim_id, c.worker_id, c.replayed, c.held
FROM OPENJSON(@list) WITH (claim_id uniqueidentifier '$[0]') AS j
INNER LOOP JOIN queuebox.claim_call AS c WITH (UPDLOCK, ROWLOCK, FORCESEEK, INDEX (claim_call_id))
    ON c.queue_id = @queue_id AND c.claim_id = j.claim_id
OPTION (FORCE ORDER, MAXDOP 1)
