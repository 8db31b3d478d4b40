-- Records whether a queue sets max_in_flight. Runs in the transaction that changes the queue's
-- settings. Resetting fill_time makes the next claim search for leases that are not yet counted
-- toward max_in_flight.
-- Index: primary key.
UPDATE claim_limit
SET in_flight = :in_flight, set_time = {{now}}, fill_time = {{now}}
WHERE queue_id = :queue_id
