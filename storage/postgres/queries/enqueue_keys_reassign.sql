-- Reassigns idempotency keys whose messages are gone or past retention (E5). The caller has locked
-- the keys.
-- Index: idempotency_key_pkey.
UPDATE queuebox.idempotency_key k
SET position = u.position, content_hash = u.content_hash, create_time = clock_timestamp()
FROM unnest($1::bigint[], $2::text[], $3::bigint[], $4::bytea[]) AS u (queue_id, key, position, content_hash)
WHERE k.queue_id = u.queue_id AND k.key = u.key COLLATE "C"
