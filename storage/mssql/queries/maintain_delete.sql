-- Deletes the listed claim_call rows. Matching on claim_time protects the row of a newer Claim
-- request that has reused the claim id.
-- Index: primary key.
DELETE c
FROM OPENJSON(@list) WITH (queue_id bigint '$[0]', claim_id uniqueidentifier '$[1]', claim_time datetime2(6) '$[2]') AS j
INNER LOOP JOIN queuebox.claim_call AS c WITH (ROWLOCK, FORCESEEK, INDEX (claim_call_id))
    ON c.queue_id = j.queue_id AND c.claim_id = j.claim_id
WHERE c.claim_time = j.claim_time
OPTION (FORCE ORDER);
SELECT @@ROWCOUNT AS changed;
