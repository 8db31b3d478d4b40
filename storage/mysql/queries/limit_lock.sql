-- Locks a queue's claim_limit row, which serializes the queue's claims across replicas. Returns the
-- rate limit state and whether it is time to search for leases that have no claim_slot row. Claims
-- never read old versions of this row, so updating it on every claim stays cheap.
-- Index: primary key.
SELECT l.in_flight, l.rate, l.full_ns, COALESCE(l.fill_time <= {{now}}, FALSE) AS due
FROM claim_limit AS l
WHERE l.queue_id = :queue_id
FOR UPDATE
