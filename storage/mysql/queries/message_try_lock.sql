-- Locks a live message. Returns no row if it is missing or already locked.
-- Index: primary key.
SELECT m.key_id FROM message AS m WHERE m.id = :id AND m.queue_id = :queue_id FOR UPDATE SKIP LOCKED
