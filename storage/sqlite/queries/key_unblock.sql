-- Unblocks the listed ordering keys.
-- Index: primary key.
UPDATE ordering_key SET blocked_by = NULL WHERE key_id IN (SELECT j.value FROM {{listed_ids}})
