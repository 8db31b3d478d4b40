-- Inserts a claim_call row for each Claim request that has a claim id, before any message is
-- claimed. The primary key rejects a concurrent request with the same claim id (C14).
INSERT INTO queuebox.claim_call (queue_id, claim_id, claim_time, worker_id, held)
SELECT @queue_id, j.claim_id, {{now}}, j.worker_id, 0x
FROM OPENJSON(@list) WITH (claim_id uniqueidentifier '$[0]', worker_id nvarchar(255) '$[1]') AS j;
SELECT @@ROWCOUNT AS changed;
