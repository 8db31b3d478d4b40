-- Deletes the listed idempotency keys, which purge_keys_lock.sql has checked.
-- Index: primary key.
DELETE FROM idempotency_key
WHERE (queue_id, name) IN (SELECT j.value ->> 0, {{listed_name}} FROM json_each(:list) AS j)
