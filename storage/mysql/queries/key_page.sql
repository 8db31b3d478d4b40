-- Returns up to :limit ordering keys after id :after.
-- Index: primary key.
SELECT k.key_id, k.queue_id FROM ordering_key AS k WHERE k.key_id > :after ORDER BY k.key_id LIMIT :limit
