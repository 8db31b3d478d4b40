-- Returns up to :limit live messages with ids from :first to :last that match the filter, newest
-- first.
-- Index: primary key.
SELECT {{message_columns}},
    CASE WHEN :payload THEN m.payload END AS payload, {{mark_columns}}, m.stage
FROM message AS m FORCE INDEX (PRIMARY)
WHERE m.queue_id = :queue_id AND m.id >= :first AND m.id <= :last
    AND {{filter_live}}
ORDER BY m.id DESC
LIMIT :limit
