-- Returns the listed messages that are still live, including locked ones. If the caller failed to
-- lock a message that still exists, it must try again later to apply the outcome that a client
-- transaction recorded.
-- Index: primary key.
SELECT m.id
FROM OPENJSON(@list) WITH (id bigint '$[0]') AS j
INNER LOOP JOIN queuebox.message AS m WITH (NOLOCK, FORCESEEK, INDEX (message_id)) ON m.id = j.id
OPTION (FORCE ORDER)
