-- Returns the settlement history of the listed claims, if it is still retained (S5, S6). It waits
-- for an uncommitted settlement even with READ_COMMITTED_SNAPSHOT, because diagnose_live.sql
-- reads uncommitted changes and may already have found the settled message deleted.
-- Indexes: primary keys.
SELECT j.i, s.action, s.outcome, s.dead_reason, s.settle_time, s.available_time
FROM OPENJSON(@list) WITH (i int '$[0]', queue_id bigint '$[1]', id bigint '$[2]', token uniqueidentifier '$[3]') AS j
INNER LOOP JOIN queuebox.settlement AS s WITH (READCOMMITTEDLOCK, FORCESEEK, INDEX (settlement_key))
    ON s.id = j.id AND s.token = j.token AND s.queue_id = j.queue_id
INNER LOOP JOIN queuebox.queue AS q WITH (NOLOCK, FORCESEEK, INDEX (queue_key)) ON q.queue_id = s.queue_id
WHERE DATEDIFF_BIG(microsecond, s.settle_time, {{now}}) <
    CASE WHEN q.completed_retention_us > 600000000 THEN q.completed_retention_us ELSE 600000000 END
OPTION (FORCE ORDER)
