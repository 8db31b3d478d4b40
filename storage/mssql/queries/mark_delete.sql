-- Deletes the listed rows of the marked table. The caller has locked the rows and applied the
-- settlement marks that they refer to.
-- Index: primary key.
DELETE k FROM OPENJSON(@list) WITH (seq bigint '$[0]') AS j
INNER LOOP JOIN queuebox.marked AS k WITH (ROWLOCK, FORCESEEK, INDEX (marked_seq)) ON k.seq = j.seq
OPTION (FORCE ORDER);
SELECT @@ROWCOUNT AS changed;
