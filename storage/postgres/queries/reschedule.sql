-- Makes the messages that parts/lock_pending.sql selects ready at $12, or now if $12 is NULL or in
-- the past.
-- A parked message (stage 2) stays parked. If it is rescheduled to now, its ready time is set to
-- its create time, which promote.sql treats as no delay (D20).
-- Indexes: message_pkey, ordering_key_pkey.
WITH {{lock_pending}},
clock AS MATERIALIZED (SELECT clock_timestamp() AS now),
updated AS (
    UPDATE queuebox.message m
    SET ready_time = CASE WHEN $12::timestamptz > clock.now THEN $12 WHEN m.stage = 2 THEN m.create_time ELSE clock.now END,
        stage = CASE WHEN m.stage = 2 THEN 2 WHEN $12 > clock.now THEN 1 ELSE 0 END
    FROM locked l, clock
    WHERE m.queue_id = l.queue_id AND m.position = l.position
    RETURNING 1
)
SELECT clock.now, (SELECT count(*) FROM updated) FROM clock
