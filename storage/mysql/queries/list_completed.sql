-- Returns up to :limit completed messages that are still retained and match the filter, newest
-- first. Scans the ids from :first to :last.
-- Index: primary key.
SELECT {{finished_columns}},
    2 AS state, 0 AS dead_reason, CASE WHEN :payload THEN m.result END AS result,
    CASE WHEN :payload THEN m.payload END AS payload
FROM completed AS m FORCE INDEX (PRIMARY)
STRAIGHT_JOIN queue AS q ON q.queue_id = m.queue_id
WHERE m.queue_id = :queue_id AND m.id >= :first AND m.id <= :last
    AND {{retained_completed}}
    AND {{filter_completed}}
ORDER BY m.id DESC
LIMIT :limit
