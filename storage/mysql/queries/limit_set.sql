-- Records whether a queue's leases are counted, in the transaction that changed its settings. The
-- next claim searches for existing leases.
-- Index: primary key.
UPDATE claim_limit
SET in_flight = :in_flight, set_time = {{now}}, fill_time = {{now}}
WHERE queue_id = :queue_id
