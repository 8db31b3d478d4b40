-- Returns up to :limit dead or cancelled messages with ids from :first to :last that are within
-- retention and match the filter, newest first.
-- Index: dead_queue.
SELECT {{finished_columns}}, m.state, m.dead_reason, NULL, iif(:payload, m.payload, NULL)
FROM dead AS m
CROSS JOIN queue AS q ON q.queue_id = m.queue_id
WHERE m.queue_id = :queue_id AND m.id BETWEEN :first AND :last AND {{retained_dead}} AND {{filter_dead}}
ORDER BY m.id DESC
LIMIT :limit
