-- Returns whether a queue has an unfinished or dead message.
-- HOLDLOCK stops a message from moving into an index range that the statement has already read.
-- Indexes: message_ready, message_delayed, message_parked, dead_finish.
SELECT CAST(CASE
    WHEN EXISTS (SELECT 1 FROM queuebox.message AS m WITH (HOLDLOCK, FORCESEEK, INDEX (message_ready)) WHERE m.queue_id = @queue_id AND m.stage = 0) THEN 1
    WHEN EXISTS (SELECT 1 FROM queuebox.message AS m WITH (HOLDLOCK, FORCESEEK, INDEX (message_delayed)) WHERE m.queue_id = @queue_id AND m.stage = 1) THEN 1
    WHEN EXISTS (SELECT 1 FROM queuebox.message AS m WITH (HOLDLOCK, FORCESEEK, INDEX (message_parked)) WHERE m.queue_id = @queue_id AND m.stage = 2) THEN 1
    WHEN EXISTS (SELECT 1 FROM queuebox.dead AS d WITH (HOLDLOCK, FORCESEEK, INDEX (dead_finish)) WHERE d.queue_id = @queue_id AND d.state = 4) THEN 1
    ELSE 0 END AS bit) AS in_use;
