-- Returns the last message of the next page to sweep, by skipping :rows messages after id :after.
-- Returns no row if the table ends first.
-- Index: primary key.
SELECT queue_id, id FROM message WHERE id > :after ORDER BY id LIMIT 1 OFFSET :rows
