-- Deletes rows of the incoming table that have been copied to the message table or found to be
-- duplicates. The caller has locked the rows.
-- Index: primary key.
DELETE i FROM OPENJSON(@list) WITH (id bigint '$[0]') AS j
INNER LOOP JOIN queuebox.incoming AS i WITH (ROWLOCK, FORCESEEK, INDEX (incoming_id)) ON i.id = j.id
OPTION (FORCE ORDER);
SELECT @@ROWCOUNT AS changed;
