-- Leases the listed messages, each with its own token, lease length and worker id. The caller has
-- locked them with claim_lock.sql or claim_due.sql. The only indexed column that changes is the
-- stage of a delayed message.
-- The clock is read once, so that a lease ends exactly its length after the claim time (D11).
-- Index: primary key.
DECLARE @claim_time datetime2(6) = {{now}};
UPDATE m
SET state = 1, stage = 0, token = j.token,
    lease_end = DATEADD(microsecond, CAST(j.lease_us % 1000000 AS int),
        DATEADD(second, CAST(j.lease_us / 1000000 AS int), @claim_time)),
    lease_us = j.lease_us, claim_time = @claim_time, worker_id = j.worker_id, attempt = m.attempt + 1
FROM OPENJSON(@list) WITH (id bigint '$[0]', token uniqueidentifier '$[1]', lease_us bigint '$[2]',
    worker_id nvarchar(255) '$[3]') AS j
INNER LOOP JOIN queuebox.message AS m WITH (ROWLOCK, FORCESEEK, INDEX (message_id)) ON m.id = j.id
WHERE m.queue_id = @queue_id AND m.stage < 2 AND m.state IN (0, 1);
SELECT @@ROWCOUNT AS changed;
