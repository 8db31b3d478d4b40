-- Returns a queue's claim_limit row. The last column tells sqlengine whether claim_slot may be
-- missing leases. It is always FALSE, because the queue_limited trigger records existing leases.
-- Index: primary key.
SELECT in_flight, rate, full_ns, FALSE FROM claim_limit WHERE queue_id = :queue_id
