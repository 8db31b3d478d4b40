-- Locks the limit row of a queue, which serializes its claims across replicas. Returns the token
-- bucket and whether a search for uncounted leases is due. Claims never read old versions of this
-- row, so updating it on every claim stays cheap.
-- Index: primary key.
SELECT l.in_flight, l.rate, l.full_ns, COALESCE(l.fill_time <= {{now}}, FALSE) AS due
FROM claim_limit AS l
WHERE l.queue_id = :queue_id
FOR UPDATE
