-- Returns the listed messages that are still live, including locked ones. This lets the caller
-- distinguish a deleted message from a locked message, whose settlement mark it must finish later.
-- Index: primary key.
SELECT m.id
FROM OPENJSON(@list) WITH (id bigint '$[0]') AS j
INNER LOOP JOIN queuebox.message AS m WITH (NOLOCK) ON m.id = j.id
OPTION (FORCE ORDER)
