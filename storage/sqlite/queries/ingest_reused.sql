-- Sets the error on newly ingested messages whose idempotency key is used by a message with
-- different content (E3). The same transaction moves them to the dead table.
-- Index: primary key.
UPDATE message
SET reason_code = 'IDEMPOTENCY_KEY_REUSED', last_error = 'the idempotency key is already used by a message with different content'
WHERE id IN (SELECT j.value FROM {{listed_ids}})
