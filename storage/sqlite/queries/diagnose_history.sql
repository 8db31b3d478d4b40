-- Returns the recorded settlement of the claim with token ?3, if there is one (S5, S6).
-- Index: primary key.
SELECT action, outcome, dead_reason, settle_time, ready_time FROM settlement WHERE id = ?2 >> 1 AND token = ?3 AND queue_id = ?1
