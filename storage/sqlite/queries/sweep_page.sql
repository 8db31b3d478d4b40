-- Scans the messages with ids in (:after, :last]. Returns unleased messages that can never be
-- claimed again, for which the terminal column is true. Also returns claimable messages whose lease
-- has expired (W7).
-- Index: primary key.
SELECT m.id, m.queue_id, m.key_id, m.payload_bytes, m.ready_time, {{terminal}} AS terminal
FROM message AS m
WHERE m.id > :after AND m.id <= :last AND {{unleased}} AND (terminal OR m.state = 1 AND m.stage = 0)
ORDER BY m.id
