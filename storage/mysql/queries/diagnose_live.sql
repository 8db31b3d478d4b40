-- Returns the state and settlement mark of each listed claim's live message, and whether the token
-- matches. The caller uses them to explain why the claim failed the fence. The statement reads the
-- last committed row version, so the third column (locked) is always 0.
-- Index: primary key.
SELECT j.i, m.key_id, 0, m.state, m.token <=> UNHEX(j.token), m.attempt,
    m.outcome, m.mark_action, m.mark_dead_reason, m.settle_time, m.mark_delay_us
FROM JSON_TABLE(:list, '$[*]' COLUMNS (
    i INT PATH '$[0]', queue_id INT PATH '$[1]', id BIGINT PATH '$[2]', token CHAR(32) PATH '$[3]')) AS j
STRAIGHT_JOIN message AS m FORCE INDEX (PRIMARY) ON m.id = j.id AND m.queue_id = j.queue_id
