-- Stores, in a completed message's row, references to the follow-up messages that this transaction
-- enqueued with the completion (S10).
-- Index: primary key.
UPDATE queuebox.completed WITH (ROWLOCK)
SET follow_ups = @follow_ups
WHERE id = @id AND queue_id = @queue_id;
SELECT @@ROWCOUNT AS changed;
