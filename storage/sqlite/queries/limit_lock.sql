-- Returns the limit row of a queue. Slots never need a backfill, because the queue_limited trigger
-- creates them.
-- Index: primary key.
SELECT in_flight, rate, full_ns, FALSE FROM claim_limit WHERE queue_id = :queue_id
