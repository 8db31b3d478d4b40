-- Returns the end of a sweep page: the message at offset :rows among those after id :after. Returns
-- no row on the last page.
-- Index: primary key.
SELECT queue_id, id FROM message WHERE id > :after ORDER BY id LIMIT 1 OFFSET :rows
