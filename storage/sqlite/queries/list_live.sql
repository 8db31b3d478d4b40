-- Returns up to :limit live messages with ids from :first to :last that match the filter, newest
-- first.
-- Index: primary key.
SELECT {{message_columns}}, iif(:payload, m.payload, NULL), {{mark_columns}}, m.stage
FROM message AS m
WHERE m.queue_id = :queue_id AND m.id BETWEEN :first AND :last AND {{filter_live}}
ORDER BY m.id DESC
LIMIT :limit
