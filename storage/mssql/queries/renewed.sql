-- Returns each listed message's lease_end, cancel_requested and claim_time. Runs after renew.sql,
-- while the rows are still locked.
-- Index: primary key.
SELECT {{now}} AS now, j.ord, m.lease_end, m.cancel_requested, m.claim_time
FROM OPENJSON(@list) WITH (ord int '$[0]', id bigint '$[1]') AS j
INNER LOOP JOIN queuebox.message AS m WITH (FORCESEEK, INDEX (message_id)) ON m.id = j.id
