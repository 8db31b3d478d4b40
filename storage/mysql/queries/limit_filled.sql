-- Schedules the next search for leases that must count toward max_in_flight but were granted before
-- the limit was set (L1). The search is repeated 1 and 12 seconds after the limit is set, because a
-- claim that started earlier may commit later. The server cancels a claim after 10 seconds.
-- If the clock has been set back before set_time, the schedule starts over (D20).
-- Index: primary key.
UPDATE claim_limit
SET fill_time = CASE
    WHEN {{now}} < set_time + INTERVAL 1 SECOND THEN LEAST(set_time, {{now}}) + INTERVAL 1 SECOND
    WHEN {{now}} < set_time + INTERVAL 12 SECOND THEN set_time + INTERVAL 12 SECOND
    END, set_time = LEAST(set_time, {{now}})
WHERE queue_id = :queue_id
