-- Returns whether a queue has an unfinished or dead message.
-- Indexes: message_ready, dead_finish.
SELECT EXISTS (SELECT 1 FROM message AS m FORCE INDEX (message_ready) WHERE m.queue_id = :queue_id)
    OR EXISTS (SELECT 1 FROM dead AS d FORCE INDEX (dead_finish) WHERE d.queue_id = :queue_id AND d.state = 4) AS in_use
