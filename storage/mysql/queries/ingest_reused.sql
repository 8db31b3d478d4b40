-- Records an error on messages that a client transaction enqueued with an idempotency key that
-- already belongs to a message with different content (E3). The same transaction moves them to the
-- dead table.
-- Index: primary key.
UPDATE JSON_TABLE(:list, '$[*]' COLUMNS (id BIGINT PATH '$[0]')) AS j
STRAIGHT_JOIN message AS m FORCE INDEX (PRIMARY) ON m.id = j.id
SET m.reason_code = 'IDEMPOTENCY_KEY_REUSED', m.last_error = 'the idempotency key is already used by a message with different content'
