-- Inserts a claim_call row for each Claim request that has a claim id, before any message is
-- claimed. The primary key rejects a concurrent request with the same claim id (C14).
INSERT INTO claim_call (queue_id, claim_id, claim_time, worker_id, held)
SELECT :queue_id, UNHEX(j.claim_id), {{now}}, j.worker_id, ''
FROM JSON_TABLE(:list, '$[*]' COLUMNS (claim_id CHAR(32) PATH '$[0]', worker_id VARCHAR(255) CHARACTER SET utf8mb4 PATH '$[1]')) AS j
