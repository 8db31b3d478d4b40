-- Returns each listed message's lease_end, cancel_requested and claim_time. Runs after renew.sql,
-- while the rows are still locked.
-- Index: primary key.
SELECT {{now}}, j.ord, m.lease_end, m.cancel_requested, m.claim_time
FROM JSON_TABLE(:list, '$[*]' COLUMNS (ord INT PATH '$[0]', id BIGINT PATH '$[1]')) AS j
STRAIGHT_JOIN message AS m FORCE INDEX (PRIMARY) ON m.id = j.id
