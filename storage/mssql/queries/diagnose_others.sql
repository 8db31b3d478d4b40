-- Returns the listed claims whose message was settled by a different claim, according to the
-- settlement history (S8).
-- Indexes: primary keys.
SELECT j.i
FROM OPENJSON(@list) WITH (i int '$[0]', queue_id bigint '$[1]', id bigint '$[2]', token uniqueidentifier '$[3]') AS j
INNER LOOP JOIN queuebox.queue AS q WITH (NOLOCK, FORCESEEK, INDEX (queue_key)) ON q.queue_id = j.queue_id
WHERE EXISTS (SELECT 1 FROM queuebox.settlement AS s WITH (READCOMMITTEDLOCK, FORCESEEK, INDEX (settlement_key))
    WHERE s.id = j.id AND s.token <> j.token AND s.queue_id = j.queue_id
      AND DATEDIFF_BIG(microsecond, s.settle_time, {{now}}) <
        CASE WHEN q.completed_retention_us > 600000000 THEN q.completed_retention_us ELSE 600000000 END)
