-- Records that the listed ordering keys are no longer blocked by a dead message. The caller has
-- locked the keys.
-- Index: primary key.
UPDATE k
SET blocked_by = NULL
FROM OPENJSON(@list) WITH (key_id bigint '$[0]') AS j
INNER LOOP JOIN queuebox.ordering_key AS k WITH (ROWLOCK, FORCESEEK, INDEX (ordering_key_key)) ON k.key_id = j.key_id;
SELECT @@ROWCOUNT AS changed;
