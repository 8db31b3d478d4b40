-- Returns up to ?2 ordering key ids after ?1.
-- Index: primary key.
SELECT id FROM ordering_key WHERE id > ?1 ORDER BY id LIMIT ?2
