-- Reports which of the listed claim_call rows must be kept. A row is kept while any of its messages
-- still has the token recorded in the row and is either processing or has a settlement mark. Takes
-- no locks.
-- Index: primary key.
SELECT DISTINCT j.n
FROM JSON_TABLE(:list, '$[*]' COLUMNS (n INT PATH '$[0]', id BIGINT PATH '$[1]', token CHAR(32) PATH '$[2]')) AS j
STRAIGHT_JOIN message AS m FORCE INDEX (PRIMARY) ON m.id = j.id
WHERE m.state IN (1, 3) AND m.token = UNHEX(j.token)
