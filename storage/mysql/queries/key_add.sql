-- Inserts the listed ordering keys, which the caller has sorted to avoid deadlocks. If another
-- transaction creates the same key, this statement waits and then violates the unique index
-- ordering_key_name. The caller then retries.
INSERT INTO ordering_key (queue_id, name)
SELECT j.queue_id, j.name
FROM JSON_TABLE(:list, '$[*]' COLUMNS (queue_id BIGINT PATH '$[0]', name VARCHAR(255) CHARACTER SET utf8mb4 PATH '$[1]')) AS j
