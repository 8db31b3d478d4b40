-- Returns the listed completed messages that are still retained and match the filter.
-- Index: primary key.
SELECT {{finished_columns}},
    2 AS state, 0 AS dead_reason, CASE WHEN :payload THEN m.result END AS result,
    CASE WHEN :payload THEN m.payload END AS payload
FROM JSON_TABLE(:list, '$[*]' COLUMNS (id BIGINT PATH '$[0]')) AS j
STRAIGHT_JOIN completed AS m FORCE INDEX (PRIMARY) ON m.id = j.id
STRAIGHT_JOIN queue AS q ON q.queue_id = m.queue_id
WHERE m.queue_id = :queue_id
    AND {{retained_completed}}
    AND {{filter_completed}}
