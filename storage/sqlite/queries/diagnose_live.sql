-- Returns the state, current claim token and settlement mark of a live message. The caller uses
-- them to explain why a claim is no longer held.
SELECT create_time, state, token, attempt,
       outcome, mark_action, settle_time, settle_time + mark_delay, coalesce(mark_dead_reason, 0)
FROM message
WHERE {{matches_ref}}
