-- Copies the outcomes that client transactions recorded on the listed messages to the settlement
-- table (S5). Completions are omitted because the completed table records them. The caller has
-- locked the rows.
-- Index: primary key.
INSERT INTO settlement (id, token, queue_id, settle_time, available_time, action, outcome, dead_reason)
SELECT m.id, m.token, m.queue_id, m.settle_time, m.settle_time + INTERVAL m.mark_delay_us MICROSECOND, m.mark_action, m.outcome,
    COALESCE(m.mark_dead_reason, 0)
FROM JSON_TABLE(:list, '$[*]' COLUMNS (id BIGINT PATH '$[0]')) AS j
STRAIGHT_JOIN message AS m FORCE INDEX (PRIMARY) ON m.id = j.id
WHERE m.state = 3 AND m.outcome <> 1
