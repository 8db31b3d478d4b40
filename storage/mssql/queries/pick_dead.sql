-- Returns the listed dead and cancelled messages that are still retained and match the filter, and
-- whether each blocks its ordering key. Leaves no rows locked, so the caller must lock and recheck
-- a message before changing it.
-- Waits for locked rows, because skipping them would silently omit matching messages. Only short
-- QueueBox transactions write to this table.
-- Indexes: primary keys, ordering_key_name.
SELECT m.id, m.create_time, m.ordering_key, m.payload_bytes,
    CAST(CASE WHEN m.ordering_key <> 0x AND EXISTS (SELECT 1 FROM queuebox.ordering_key AS k WITH (NOLOCK, FORCESEEK, INDEX (ordering_key_name))
        WHERE k.queue_id = m.queue_id AND k.name = m.ordering_key AND k.blocked_by = m.id * 2 + 1) THEN 1 ELSE 0 END AS bit) AS blocks
FROM OPENJSON(@list) WITH (id bigint '$[0]') AS j
INNER LOOP JOIN queuebox.dead AS m WITH (READCOMMITTEDLOCK, ROWLOCK, FORCESEEK, INDEX (dead_id))
    ON m.id = j.id
INNER LOOP JOIN queuebox.queue AS q WITH (NOLOCK, FORCESEEK, INDEX (queue_key)) ON q.queue_id = m.queue_id
WHERE m.queue_id = @queue_id
  AND {{retained_dead}}
  AND {{filter_dead}}
ORDER BY m.id
OPTION (FORCE ORDER)
