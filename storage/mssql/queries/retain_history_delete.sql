-- Deletes the listed settlements. The caller has locked the rows.
-- Index: primary key.
DELETE m
FROM OPENJSON(@list) WITH (id bigint '$[0]', token uniqueidentifier '$[1]') AS j
INNER LOOP JOIN queuebox.settlement AS m WITH (ROWLOCK, FORCESEEK, INDEX (settlement_key))
    ON m.id = j.id AND m.token = j.token
OPTION (FORCE ORDER);
SELECT @@ROWCOUNT AS changed;
