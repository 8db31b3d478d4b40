-- Inserts the listed ordering keys, which the caller has sorted to avoid deadlocks. If another
-- transaction creates the same key, this statement waits and then violates the unique index
-- ordering_key_name. The caller then retries.
INSERT INTO queuebox.ordering_key (queue_id, name)
SELECT j.queue_id, CAST(j.name AS varbinary(255))
FROM OPENJSON(@list) WITH (queue_id bigint '$[0]', name varbinary(max) '$[1]') AS j;
SELECT @@ROWCOUNT AS changed;
