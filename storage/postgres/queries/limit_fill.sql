-- Creates claim_slot rows for leases of queue $1 that were granted before max_in_flight was set, so
-- that they count toward the limit (L1). It does so on the first claim after the change, and again
-- 1 and 12 seconds after the change, because a claim that started earlier may commit later. The
-- server cancels a claim after 10 seconds. At other times this statement does nothing.
-- If the clock has been set back before set_time, the schedule starts over (D20).
-- Indexes: claim_limit_pkey, message_ready.
WITH due AS MATERIALIZED (
    UPDATE queuebox.claim_limit l
    SET fill_time = CASE
        WHEN clock_timestamp() < l.set_time + interval '1 second' THEN least(l.set_time, clock_timestamp()) + interval '1 second'
        WHEN clock_timestamp() < l.set_time + interval '12 seconds' THEN l.set_time + interval '12 seconds'
    END, set_time = least(l.set_time, clock_timestamp())
    WHERE l.queue_id = $1::bigint AND l.fill_time IS NOT NULL
      AND (l.fill_time <= clock_timestamp() OR l.set_time > clock_timestamp())
    RETURNING l.queue_id
),
filled AS (
    INSERT INTO queuebox.claim_slot (queue_id, position)
    SELECT m.queue_id, m.position
    FROM due d JOIN queuebox.message m ON m.queue_id = d.queue_id AND m.stage = 0
    WHERE m.state IN (1, 3)
      AND m.position NOT IN (SELECT s.position FROM queuebox.claim_slot s WHERE s.queue_id = $1)
)
SELECT count(*) FROM due
