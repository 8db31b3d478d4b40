-- Points an idempotency key at a new message. The caller has checked under the write lock that the
-- key is unused or that its previous message is no longer retained (E5).
INSERT INTO idempotency_key (queue_id, name, position, content_hash, create_time)
VALUES (?1, ?2, ?3, ?4, {{now}})
ON CONFLICT (queue_id, name) DO UPDATE
SET position = excluded.position, content_hash = excluded.content_hash, create_time = excluded.create_time
