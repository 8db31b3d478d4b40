-- Requests cancellation of a processing message (S14). If the lease has expired since
-- terminate_lock.sql checked it, the sweep cancels the message.
-- Index: primary key.
UPDATE message SET cancel_requested = 1
WHERE id = :id AND queue_id = :queue_id
  AND state = 1
  AND NOT cancel_requested
