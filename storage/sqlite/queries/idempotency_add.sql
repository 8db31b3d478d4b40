-- Inserts idempotency keys, or reassigns those whose messages are past retention (E5). Each list
-- row is [queue id, name, position, content hash].
-- Index: primary key.
INSERT OR REPLACE INTO idempotency_key (queue_id, name, position, content_hash, create_time)
SELECT j.value ->> 0, {{listed_name}}, j.value ->> 2, unhex(j.value ->> 3), {{now}}
FROM json_each(:list) AS j
