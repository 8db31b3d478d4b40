-- Returns the listed completed messages that are still retained and match the filter. Leaves no
-- rows locked, so the caller must lock and recheck a message before changing it.
-- Waits for locked rows, because skipping them would silently omit matching messages. Only short
-- QueueBox transactions write to this table.
-- Index: primary key.
SELECT m.id, m.create_time, m.ordering_key, m.payload_bytes, CAST(0 AS bit) AS blocks
FROM OPENJSON(@list) WITH (id bigint '$[0]') AS j
INNER LOOP JOIN queuebox.completed AS m WITH (READCOMMITTEDLOCK, ROWLOCK, FORCESEEK, INDEX (completed_id))
    ON m.id = j.id
INNER LOOP JOIN queuebox.queue AS q WITH (NOLOCK, FORCESEEK, INDEX (queue_key)) ON q.queue_id = m.queue_id
WHERE m.queue_id = @queue_id
  AND {{retained_completed}}
  AND {{filter_completed}}
ORDER BY m.id
OPTION (FORCE ORDER)
