-- Records the follow-ups of a message that this transaction completed (S10).
-- Index: primary key.
UPDATE completed SET follow_ups = ?2 WHERE id = ?1
