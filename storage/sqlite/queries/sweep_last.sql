-- Returns the last message of the next batch that Sweep scans, by skipping :rows messages after id
-- :after. Returns no row if too few messages remain.
-- Index: primary key.
SELECT queue_id, id FROM message WHERE id > :after ORDER BY id LIMIT 1 OFFSET :rows
