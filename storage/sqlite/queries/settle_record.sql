-- Appends one settlement of the message at position ?2 to the history (S5).
INSERT INTO settlement (id, token, queue_id, action, outcome, dead_reason, settle_time, ready_time)
VALUES (?2 >> 1, ?3, ?1, ?4, ?5, ?6, ?7, ?8)
