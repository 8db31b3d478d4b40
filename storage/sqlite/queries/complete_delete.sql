-- Deletes the live messages ?1 after they have been copied to the completed or dead table.
-- Index: primary key.
DELETE FROM message WHERE position IN (SELECT value FROM json_each(?1))
