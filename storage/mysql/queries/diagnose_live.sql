-- Looks up each listed claim in the message table, so that the caller can explain why an operation
-- on the claim was rejected. Returns the message's state, its settlement mark and whether its token
-- matches the claim's. The statement reads the last committed row version, so the third column
-- (locked) is always 0.
-- Index: primary key.
SELECT j.i, m.create_time, m.key_id, 0, m.state, m.token <=> UNHEX(j.token), m.attempt,
    m.outcome, m.mark_action, m.mark_dead_reason, m.settle_time, m.mark_delay_us
FROM JSON_TABLE(:list, '$[*]' COLUMNS (
    i INT PATH '$[0]', queue_id BIGINT PATH '$[1]', id BIGINT PATH '$[2]', token CHAR(32) PATH '$[3]')) AS j
STRAIGHT_JOIN message AS m FORCE INDEX (PRIMARY) ON m.id = j.id AND m.queue_id = j.queue_id
