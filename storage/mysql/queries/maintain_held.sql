-- Reports which of the listed claim_call rows must be kept, because one of their messages is still
-- processing or has a settlement mark under the same token. Takes no locks.
-- Index: primary key.
SELECT DISTINCT j.n
FROM JSON_TABLE(:list, '$[*]' COLUMNS (n INT PATH '$[0]', id BIGINT PATH '$[1]', token CHAR(32) PATH '$[2]')) AS j
STRAIGHT_JOIN message AS m FORCE INDEX (PRIMARY) ON m.id = j.id
WHERE m.state IN (1, 3) AND m.token = UNHEX(j.token)
