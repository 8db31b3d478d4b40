-- Requests cancellation of a processing message (S14). The caller has locked the row.
-- Index: primary key.
UPDATE queuebox.message WITH (ROWLOCK)
SET cancel_requested = 1
WHERE id = @id AND queue_id = @queue_id AND state = 1;
SELECT @@ROWCOUNT AS changed;
