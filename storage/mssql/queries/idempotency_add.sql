-- Inserts idempotency keys that the caller found to be unused. The statement violates the primary
-- key if another transaction has inserted one of them in the meantime.
INSERT INTO queuebox.idempotency_key (queue_id, name, position, create_time, content_hash)
SELECT j.queue_id, CAST(j.name AS varbinary(255)), j.position, {{now}}, CAST(j.content_hash AS binary(32))
FROM OPENJSON(@list) WITH (queue_id bigint '$[0]', name varbinary(max) '$[1]', position bigint '$[2]',
    content_hash varbinary(max) '$[3]') AS j;
SELECT @@ROWCOUNT AS changed;
