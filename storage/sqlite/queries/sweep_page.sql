-- Returns the end of a sweep page: the position at offset ?2 among the live messages after ?1.
-- Returns no row on the last page.
-- Index: primary key.
SELECT position FROM message WHERE position > ?1 ORDER BY position LIMIT 1 OFFSET ?2
