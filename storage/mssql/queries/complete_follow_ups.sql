-- Records the follow-ups of a message that this transaction completed (S10).
-- Index: primary key.
UPDATE queuebox.completed WITH (ROWLOCK)
SET follow_ups = @follow_ups
WHERE id = @id AND queue_id = @queue_id;
SELECT @@ROWCOUNT AS changed;
