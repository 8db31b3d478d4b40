-- Returns the listed messages that are live, whether locked or not. The caller keeps the marks of
-- locked messages for the next run.
-- Index: primary key.
SELECT m.id
FROM OPENJSON(@list) WITH (id bigint '$[0]') AS j
INNER LOOP JOIN queuebox.message AS m WITH (NOLOCK) ON m.id = j.id
OPTION (FORCE ORDER)
