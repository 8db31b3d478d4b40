-- Reports which of the listed claim_call rows must be kept. A row is kept while any of its messages
-- still has the token recorded in the row and is either processing or has a settlement mark. Takes
-- no locks.
-- Index: primary key.
SELECT DISTINCT j.n
FROM OPENJSON(@list) WITH (n int '$[0]', id bigint '$[1]', token uniqueidentifier '$[2]') AS j
INNER LOOP JOIN queuebox.message AS m WITH (NOLOCK, FORCESEEK, INDEX (message_id)) ON m.id = j.id
WHERE m.state IN (1, 3) AND m.token = j.token
OPTION (FORCE ORDER);
