-- Requests cancellation of a processing message (S14). If the lease has expired since
-- terminate_copy.sql checked it, the sweep cancels the message.
-- Index: primary key.
UPDATE message SET cancel_requested = 1
WHERE position = ?2 AND queue_id = ?1
  AND state = 1
  AND NOT cancel_requested
