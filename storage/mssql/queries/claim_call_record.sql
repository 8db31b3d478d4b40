-- Stores the positions and tokens of the messages that each Claim request received, in the row that
-- claim_call_add.sql inserted.
-- Index: claim_call_id.
UPDATE c
SET held = j.held
FROM OPENJSON(@list) WITH (claim_id uniqueidentifier '$[0]', held varbinary(max) '$[1]') AS j
INNER LOOP JOIN queuebox.claim_call AS c WITH (ROWLOCK, FORCESEEK, INDEX (claim_call_id))
    ON c.queue_id = @queue_id AND c.claim_id = j.claim_id;
SELECT @@ROWCOUNT AS changed;
