-- Deletes the claim_call rows of Claim requests that received no messages or are being undone
-- because the worker disconnected. A row is kept if a retry of the request has already received its
-- messages (C15). If such a retry is in progress, the statement waits for it.
-- Index: claim_call_id.
DELETE c
FROM OPENJSON(@list) WITH (claim_id uniqueidentifier '$[0]') AS j
INNER LOOP JOIN queuebox.claim_call AS c WITH (ROWLOCK, FORCESEEK, INDEX (claim_call_id))
    ON c.queue_id = @queue_id AND c.claim_id = j.claim_id
WHERE c.replayed = 0;
SELECT @@ROWCOUNT AS changed;
