-- Returns the listed live messages that match the filter.
-- Index: primary key.
SELECT {{message_columns}},
    CASE WHEN :payload THEN m.payload END AS payload, {{mark_columns}}, m.stage
FROM JSON_TABLE(:list, '$[*]' COLUMNS (id BIGINT PATH '$[0]')) AS j
STRAIGHT_JOIN message AS m FORCE INDEX (PRIMARY) ON m.id = j.id
WHERE m.queue_id = :queue_id
    AND {{filter_live}}
