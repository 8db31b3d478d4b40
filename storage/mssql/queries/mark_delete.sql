-- Deletes rows of the marked table after this transaction has locked them and finished their
-- settlements.
-- Index: primary key.
DELETE k FROM OPENJSON(@list) WITH (seq bigint '$[0]') AS j
INNER LOOP JOIN queuebox.marked AS k WITH (ROWLOCK) ON k.seq = j.seq
OPTION (FORCE ORDER);
SELECT @@ROWCOUNT AS changed;
