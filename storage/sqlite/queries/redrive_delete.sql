-- Deletes the dead rows that redrive_copy.sql has copied.
-- Index: primary key.
DELETE FROM dead WHERE position IN (SELECT value FROM json_each(?1))
