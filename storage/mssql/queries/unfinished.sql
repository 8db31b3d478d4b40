-- Returns the listed messages that are pending or processing in an existing queue.
-- Reads uncommitted rows, so that one open client transaction cannot delay the whole list.
-- Indexes: primary keys.
SELECT m.queue_id, m.id, m.key_id, m.create_time, m.state
FROM OPENJSON(@list) WITH (id bigint '$[0]') AS j
INNER LOOP JOIN queuebox.message AS m WITH (NOLOCK, FORCESEEK, INDEX (message_id)) ON m.id = j.id
INNER LOOP JOIN queuebox.queue AS q WITH (NOLOCK, FORCESEEK, INDEX (queue_key)) ON q.queue_id = m.queue_id
WHERE m.state IN (0, 1)
OPTION (FORCE ORDER)
