-- Returns the listed messages that are still live, including locked ones. If such a message could
-- not be locked, the caller must apply its settlement mark later.
-- Index: primary key.
SELECT m.id
FROM OPENJSON(@list) WITH (id bigint '$[0]') AS j
INNER LOOP JOIN queuebox.message AS m WITH (NOLOCK, FORCESEEK, INDEX (message_id)) ON m.id = j.id
OPTION (FORCE ORDER)
