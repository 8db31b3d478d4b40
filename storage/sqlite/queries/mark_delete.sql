-- Deletes a settlement mark after it has been applied.
-- Index: primary key.
DELETE FROM marked WHERE id = ?1
