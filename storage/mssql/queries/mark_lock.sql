-- Locks the listed rows of the marked table, skipping those that another replica is processing.
-- Index: primary key.
SELECT k.seq
FROM OPENJSON(@list) WITH (seq bigint '$[0]') AS j
INNER LOOP JOIN queuebox.marked AS k WITH (UPDLOCK, READPAST, ROWLOCK, FORCESEEK, INDEX (marked_seq)) ON k.seq = j.seq
OPTION (FORCE ORDER)
