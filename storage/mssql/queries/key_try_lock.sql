-- Locks the listed ordering keys and returns their ids. Unlike key_lock.sql, it skips keys that are
-- already locked.
-- Index: primary key.
SELECT k.key_id
FROM OPENJSON(@list) WITH (key_id bigint '$[0]') AS j
INNER LOOP JOIN queuebox.ordering_key AS k WITH (UPDLOCK, READPAST, ROWLOCK, FORCESEEK, INDEX (ordering_key_key))
    ON k.key_id = j.key_id
OPTION (FORCE ORDER, MAXDOP 1)
