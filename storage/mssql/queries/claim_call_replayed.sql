-- Marks the listed claim_call rows as replayed: a retry of the Claim request has received their
-- messages, so the claims must no longer be undone (C15). The caller has locked the rows.
-- Index: claim_call_id.
UPDATE c
SET replayed = 1
FROM OPENJSON(@list) WITH (claim_id uniqueidentifier '$[0]') AS j
INNER LOOP JOIN queuebox.claim_call AS c WITH (ROWLOCK, FORCESEEK, INDEX (claim_call_id))
    ON c.queue_id = @queue_id AND c.claim_id = j.claim_id
WHERE c.replayed = 0;
SELECT @@ROWCOUNT AS changed;
