-- Returns the listed ordering key ids unchanged. Other engines lock the keys here, but on SQLite
-- the transaction already holds the database write lock.
SELECT j.value FROM {{listed_ids}}
