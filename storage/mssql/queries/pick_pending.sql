-- Returns the listed pending messages that match the filter. A processing message is excluded even
-- if its lease has expired. Leaves no rows locked, so the caller must lock and recheck a message
-- before changing it. Reads uncommitted rows: skipping locked rows would silently omit messages,
-- and waiting for a client transaction could take a long time.
-- Indexes: primary keys.
SELECT m.id, m.create_time,
    COALESCE((SELECT k.name FROM queuebox.ordering_key AS k WITH (NOLOCK, FORCESEEK, INDEX (ordering_key_key))
    WHERE k.key_id = m.key_id), 0x) AS ordering_key,
    m.payload_bytes, CAST(0 AS bit) AS blocks
FROM OPENJSON(@list) WITH (id bigint '$[0]') AS j
INNER LOOP JOIN queuebox.message AS m WITH (NOLOCK, FORCESEEK, INDEX (message_id))
    ON m.id = j.id
WHERE m.queue_id = @queue_id AND m.state = 0
  AND {{filter_live}}
ORDER BY m.id
OPTION (FORCE ORDER)
