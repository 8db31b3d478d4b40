-- Locks a queue's claim_limit row, which serializes the queue's claims across replicas. Returns the
-- rate limit state and whether it is time to search for leases that are not yet counted toward
-- max_in_flight. A locking read fetches only the latest row version, so the old versions left by
-- frequent updates do not slow it down.
-- Index: primary key.
SELECT l.in_flight, l.rate, l.full_ns, l.fill_time IS NOT NULL AND (l.fill_time <= {{now}} OR l.set_time > {{now}}) AS due
FROM claim_limit AS l
WHERE l.queue_id = :queue_id
FOR UPDATE
