-- Locks a queue's claim_limit row, which serializes the queue's claims across replicas. Returns the
-- rate limit state and whether it is time to search for leases that are not yet counted toward
-- max_in_flight.
-- Index: claim_limit_queue.
SELECT l.in_flight, l.rate, l.full_ns,
    CAST(CASE WHEN l.fill_time IS NOT NULL AND (l.fill_time <= {{now}} OR l.set_time > {{now}}) THEN 1 ELSE 0 END AS bit) AS due
FROM queuebox.claim_limit AS l WITH (UPDLOCK, ROWLOCK)
WHERE l.queue_id = @queue_id;
