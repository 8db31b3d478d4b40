-- Records an error on messages that a client transaction enqueued with an idempotency key that
-- already belongs to a message with different content (E3). The same transaction moves them to the
-- dead table.
-- Index: primary key.
UPDATE m
SET reason_code = N'IDEMPOTENCY_KEY_REUSED', last_error = N'the idempotency key is already used by a message with different content'
FROM OPENJSON(@list) WITH (id bigint '$[0]') AS j
INNER LOOP JOIN queuebox.message AS m WITH (ROWLOCK, FORCESEEK, INDEX (message_id)) ON m.id = j.id
OPTION (FORCE ORDER);
SELECT @@ROWCOUNT AS changed;
