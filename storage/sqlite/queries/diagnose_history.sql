-- Returns the settlement that token ?3 made on a message (S5, S6).
-- Index: primary key.
SELECT action, outcome, dead_reason, settle_time, ready_time FROM settlement WHERE id = ?2 >> 1 AND token = ?3 AND queue_id = ?1
