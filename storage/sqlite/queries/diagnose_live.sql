-- Returns the current claim and settlement mark of a live message, to explain why a claim did not
-- pass the fence.
SELECT state, token, attempt,
       outcome, mark_action, settle_time, settle_time + mark_delay, coalesce(mark_dead_reason, 0)
FROM message
WHERE {{matches_ref}}
