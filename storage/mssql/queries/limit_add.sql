-- Creates the row that holds the state of a queue's concurrency and rate limits, if it does not
-- exist. HOLDLOCK prevents a concurrent insert until the transaction ends.
-- Index: claim_limit_queue.
INSERT INTO queuebox.claim_limit (queue_id, in_flight, set_time, fill_time)
SELECT @queue_id, @in_flight, {{now}}, {{now}}
WHERE NOT EXISTS (
    SELECT 1 FROM queuebox.claim_limit AS l WITH (UPDLOCK, HOLDLOCK, ROWLOCK) WHERE l.queue_id = @queue_id);
SELECT @@ROWCOUNT AS changed;
