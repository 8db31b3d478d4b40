-- Returns the database time and whether any ordering key exists. If none does, Settle skips its
-- ordering key lookups.
-- Index: primary key.
SELECT {{now}}, EXISTS (SELECT 1 FROM ordering_key WHERE key_id > 0)
