-- Inserts an idempotency key, or reassigns one whose message is past retention (E5). The caller has
-- checked that under the write lock.
INSERT INTO idempotency_key (queue_id, name, position, content_hash, create_time)
VALUES (?1, ?2, ?3, ?4, {{now}})
ON CONFLICT (queue_id, name) DO UPDATE
SET position = excluded.position, content_hash = excluded.content_hash, create_time = excluded.create_time
