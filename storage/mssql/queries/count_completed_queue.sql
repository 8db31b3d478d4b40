-- Counts up to @limit completed messages of one queue, starting after the cursor (@after_time,
-- @after_id). Also returns the cursor at which to continue counting, or NULL if no messages remain.
-- Takes no locks. The result may include uncommitted changes.
-- Index: completed_finish.
SELECT COUNT(*) AS n, MAX(CASE WHEN s.row_num = @limit THEN s.finish_time END) AS last_time,
    MAX(CASE WHEN s.row_num = @limit THEN s.id END) AS last_id
FROM (
    SELECT t.finish_time, t.id, ROW_NUMBER() OVER (ORDER BY t.finish_time, t.id) AS row_num
    FROM (
        SELECT TOP (@limit) f.finish_time, f.id
        FROM queuebox.completed AS f WITH (NOLOCK, INDEX (completed_finish))
        WHERE f.queue_id = @queue_id AND f.finish_time >= @after_time
            AND (f.finish_time > @after_time OR f.id > @after_id)
        ORDER BY f.finish_time, f.id
    ) AS t
) AS s;
