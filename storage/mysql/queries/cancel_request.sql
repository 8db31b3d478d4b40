-- Requests cancellation of a processing message (S14). The caller has locked the row.
-- Index: primary key.
UPDATE message SET cancel_requested = TRUE WHERE id = :id AND queue_id = :queue_id AND state = 1
