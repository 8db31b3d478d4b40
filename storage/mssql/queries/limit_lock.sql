-- Locks the limit row of a queue, which serializes its claims across replicas. Returns the token
-- bucket and whether a search for uncounted leases is due.
-- Index: claim_limit_queue.
SELECT l.in_flight, l.rate, l.full_ns, CAST(CASE WHEN l.fill_time <= {{now}} THEN 1 ELSE 0 END AS bit) AS due
FROM queuebox.claim_limit AS l WITH (UPDLOCK, ROWLOCK)
WHERE l.queue_id = @queue_id;
