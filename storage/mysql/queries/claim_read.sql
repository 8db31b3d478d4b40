-- Returns the messages that claim_lease.sql has just leased, with their payloads.
-- Index: primary key.
SELECT {{message_columns}}, m.payload
FROM JSON_TABLE(:list, '$[*]' COLUMNS (id BIGINT PATH '$[0]')) AS j
STRAIGHT_JOIN message AS m FORCE INDEX (PRIMARY) ON m.id = j.id
