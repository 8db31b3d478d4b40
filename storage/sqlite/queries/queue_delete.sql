-- Deletes a queue's name and settings.
-- Index: primary key.
DELETE FROM queue WHERE queue_id = :queue_id
