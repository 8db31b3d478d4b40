-- Counts up to $2 completed and $3 dead messages that queue $1 retains. Returns no row if the
-- queue does not exist. Takes no locks.
-- Indexes: queue_pkey, completed_finish, dead_finish.
SELECT
    (SELECT count(*) FROM (
        SELECT 1 FROM queuebox.completed c
        WHERE c.queue_id = q.queue_id AND c.finish_time > '-infinity'
          AND c.finish_time > statement_timestamp() - q.completed_retention_us * interval '1 microsecond'
        ORDER BY c.finish_time LIMIT $2::bigint
    ) s),
    (SELECT count(*) FROM (
        SELECT 1 FROM queuebox.dead d
        WHERE d.queue_id = q.queue_id AND d.state = 4
          AND d.finish_time > coalesce(statement_timestamp() - nullif(q.dead_retention_us, 0) * interval '1 microsecond', '-infinity')
        ORDER BY d.finish_time LIMIT $3::bigint
    ) s)
FROM queuebox.queue q
WHERE q.queue_id = $1::bigint
