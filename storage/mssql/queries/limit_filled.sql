-- Schedules the next search for leases that must count toward max_in_flight but were granted before
-- the limit was set (L1). The search is repeated 1 and 12 seconds after the limit is set, because a
-- claim that started earlier may commit later. The server cancels a claim after 10 seconds.
-- If the clock has been set back before set_time, the schedule starts over (D20).
-- Index: claim_limit_queue.
UPDATE queuebox.claim_limit
SET fill_time = CASE
    WHEN {{now}} < set_time THEN DATEADD(second, 1, {{now}})
    WHEN {{now}} < DATEADD(second, 1, set_time) THEN DATEADD(second, 1, set_time)
    WHEN {{now}} < DATEADD(second, 12, set_time) THEN DATEADD(second, 12, set_time)
    END, set_time = CASE WHEN {{now}} < set_time THEN {{now}} ELSE set_time END
WHERE queue_id = @queue_id;
SELECT @@ROWCOUNT AS changed;
