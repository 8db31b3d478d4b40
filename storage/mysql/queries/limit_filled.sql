-- Schedules the next search for leases that must count toward max_in_flight but were granted before
-- the limit was set (L1). The search is repeated 1 and 12 seconds after the limit is set, because a
-- claim that started earlier may commit later. No QueueBox statement runs for more than 12 seconds.
-- Index: primary key.
UPDATE claim_limit
SET fill_time = CASE
    WHEN {{now}} < set_time + INTERVAL 1 SECOND THEN set_time + INTERVAL 1 SECOND
    WHEN {{now}} < set_time + INTERVAL 12 SECOND THEN set_time + INTERVAL 12 SECOND
    END
WHERE queue_id = :queue_id
