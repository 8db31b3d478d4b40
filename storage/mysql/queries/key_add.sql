-- Creates ordering keys in lock order. If another transaction creates the same key, this statement
-- waits and then violates ordering_key_name, and the caller retries.
INSERT INTO ordering_key (queue_id, name)
SELECT j.queue_id, j.name
FROM JSON_TABLE(:list, '$[*]' COLUMNS (queue_id INT PATH '$[0]', name VARCHAR(255) CHARACTER SET utf8mb4 PATH '$[1]')) AS j
