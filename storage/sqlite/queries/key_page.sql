-- Returns up to :limit ordering keys after id :after.
-- Index: primary key.
SELECT key_id, queue_id FROM ordering_key WHERE key_id > :after ORDER BY key_id LIMIT :limit
