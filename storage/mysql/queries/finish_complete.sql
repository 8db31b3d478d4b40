-- Copies marked messages to the completed ones, as complete_copy does; message_delete removes
-- them in the same transaction, which has the locks of the rows. Leans on the primary key.
INSERT INTO completed ({{copied_columns}},
    id, finish_time, ready_time, expire_time, token, priority, attempt, max_attempts, last_error, reason_code,
    ordering_key, result)
SELECT {{copied_columns "m"}},
    m.id, m.settle_time, m.ready_time, m.expire_time, m.token, -m.neg_priority, m.attempt, m.max_attempts,
    m.last_error, m.reason_code,
    COALESCE((SELECT k.name FROM ordering_key AS k WHERE k.key_id = m.key_id), ''), m.mark_result
FROM JSON_TABLE(:list, '$[*]' COLUMNS (id BIGINT PATH '$[0]')) AS j
STRAIGHT_JOIN message AS m FORCE INDEX (PRIMARY) ON m.id = j.id
WHERE m.state = 3 AND m.outcome = 1
