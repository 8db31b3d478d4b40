-- Returns the listed messages that are the heads of their ordering keys.
-- Index: primary key.
SELECT m.id, m.key_id FROM OPENJSON(@list) WITH (id bigint '$[0]') AS j
INNER LOOP JOIN queuebox.message AS m WITH (FORCESEEK, INDEX (message_id)) ON m.id = j.id
WHERE m.key_id IS NOT NULL AND m.stage < 2
OPTION (FORCE ORDER)
