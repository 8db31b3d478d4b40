-- Returns the listed messages that the sweep must move to the dead table: at @now, they have no
-- active lease and can never be claimed again. Leaves no rows locked. Locked rows are left for the
-- next sweep.
-- Index: primary key.
SELECT m.id, m.queue_id, m.key_id, m.payload_bytes
FROM OPENJSON(@list) WITH (id bigint '$[0]', queue_id bigint '$[1]') AS j
INNER LOOP JOIN queuebox.message AS m WITH (READPAST, READCOMMITTEDLOCK, ROWLOCK, FORCESEEK, INDEX (message_id))
    ON m.id = j.id AND m.queue_id = j.queue_id
WHERE {{terminal}}
OPTION (FORCE ORDER);
