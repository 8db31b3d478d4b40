-- Locks the listed completed messages and returns their idempotency and ordering keys. Skips locked
-- rows. Finished messages never change, so there is no need to check again that they match the
-- Purge filter.
-- Index: primary key.
SELECT m.id, m.create_time, m.idempotency_key, m.ordering_key
FROM OPENJSON(@list) WITH (id bigint '$[0]') AS j
INNER LOOP JOIN queuebox.completed AS m WITH (UPDLOCK, READPAST, ROWLOCK, FORCESEEK, INDEX (completed_id))
    ON m.id = j.id
WHERE m.queue_id = @queue_id
OPTION (FORCE ORDER)
