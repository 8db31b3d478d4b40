-- Locks the listed messages and returns the outcomes that client transactions recorded on them
-- (their settlement marks). Skips locked rows.
-- Index: primary key.
SELECT m.id, m.create_time, m.key_id, m.stage < 2, m.state, m.outcome, m.settle_time, m.mark_delay_us,
    COALESCE(m.mark_dead_reason, 0)
FROM JSON_TABLE(:list, '$[*]' COLUMNS (id BIGINT PATH '$[0]', queue_id BIGINT PATH '$[1]')) AS j
STRAIGHT_JOIN message AS m FORCE INDEX (PRIMARY) ON m.id = j.id
WHERE m.queue_id = j.queue_id
FOR UPDATE /*!80000 OF m */ SKIP LOCKED
