-- Corrects the ready times and lease ends of the listed messages after the clock was set back
-- (D20). A lease restarts now with its full duration, so it never ends before its worker expects.
-- The caller has locked the rows.
-- Index: primary key.
UPDATE JSON_TABLE(:list, '$[*]' COLUMNS (id BIGINT PATH '$[0]')) AS j
STRAIGHT_JOIN message AS m FORCE INDEX (PRIMARY) ON m.id = j.id
SET m.ready_time = IF(m.stage = 0 AND m.ready_time > :now, :now, m.ready_time),
    m.lease_end = LEAST(m.lease_end, {{now}} + INTERVAL m.lease_us MICROSECOND)
WHERE m.state < 2
