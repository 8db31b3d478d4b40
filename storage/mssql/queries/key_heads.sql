-- Locks current and prospective heads of ordering keys, and returns the stage of each and whether
-- it is unleased. Skips locked rows. It never waits, so the statement's start time is accurate
-- enough.
-- Index: primary key.
SELECT m.id, m.stage,
    CAST(CASE WHEN m.state = 0 OR (m.state = 1 AND m.lease_end <= {{now}}) THEN 1 ELSE 0 END AS bit) AS free,
    {{now}} AS now
FROM OPENJSON(@list) WITH (id bigint '$[0]') AS j
INNER LOOP JOIN queuebox.message AS m WITH (UPDLOCK, READPAST, ROWLOCK) ON m.id = j.id
OPTION (FORCE ORDER)
