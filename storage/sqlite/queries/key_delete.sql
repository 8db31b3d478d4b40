-- Deletes the ordering keys ?1. The caller has checked under the write lock that they are unused.
-- Index: primary key.
DELETE FROM ordering_key WHERE id IN (SELECT value FROM json_each(?1))
