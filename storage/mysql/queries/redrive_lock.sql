-- Locks the listed dead messages, excluding cancelled ones, and returns their create times. Skips
-- locked rows.
-- Index: primary key.
SELECT d.id, d.create_time
FROM JSON_TABLE(:list, '$[*]' COLUMNS (id BIGINT PATH '$[0]')) AS j
STRAIGHT_JOIN dead AS d FORCE INDEX (PRIMARY) ON d.id = j.id
WHERE d.queue_id = :queue_id AND d.state = 4
FOR UPDATE /*!80000 OF d */ SKIP LOCKED
