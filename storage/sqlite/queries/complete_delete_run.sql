-- Deletes the live messages with ids from ?1 through ?2, after they have been copied to the
-- completed or dead table.
-- Index: primary key.
DELETE FROM message WHERE id BETWEEN ?1 AND ?2
