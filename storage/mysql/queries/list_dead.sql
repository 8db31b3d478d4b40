-- Returns up to :limit dead and cancelled messages that are still retained and match the filter,
-- newest first. Scans the ids from :first to :last.
-- Index: dead_queue.
SELECT {{finished_columns}},
    m.state, m.dead_reason, NULL AS result, CASE WHEN :payload THEN m.payload END AS payload
FROM dead AS m FORCE INDEX (dead_queue)
STRAIGHT_JOIN queue AS q ON q.queue_id = m.queue_id
WHERE m.queue_id = :queue_id AND m.id >= :first AND m.id <= :last
    AND {{retained_dead}}
    AND {{filter_dead}}
ORDER BY m.id DESC
LIMIT :limit
