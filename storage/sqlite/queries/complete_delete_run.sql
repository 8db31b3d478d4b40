-- Deletes the consecutive ids ?1 to ?2 after complete_copy_run.sql has copied them.
-- Index: primary key.
DELETE FROM message WHERE id BETWEEN ?1 AND ?2
