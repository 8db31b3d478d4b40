-- Locks the listed ordering keys, waiting if necessary, and returns those that still exist. To
-- avoid deadlocks, the list must be sorted by queue, then by name (D12). The loop join preserves
-- that order. The INDEX hint makes every transaction lock the row through the same index, so
-- that their locks conflict.
-- Index: primary key.
SELECT k.key_id
FROM OPENJSON(@list) WITH (key_id bigint '$[0]') AS j
INNER LOOP JOIN queuebox.ordering_key AS k WITH (UPDLOCK, ROWLOCK, FORCESEEK, INDEX (ordering_key_key))
    ON k.key_id = j.key_id
OPTION (FORCE ORDER, MAXDOP 1)
