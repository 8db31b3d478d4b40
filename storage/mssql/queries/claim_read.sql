-- Returns the messages that claim_lease.sql has just leased, with their payloads.
-- Index: primary key.
SELECT {{message_columns}}, m.payload
FROM OPENJSON(@list) WITH (id bigint '$[0]') AS j
INNER LOOP JOIN queuebox.message AS m WITH (FORCESEEK, INDEX (message_id)) ON m.id = j.id
