-- Returns up to :limit completed messages with ids from :first to :last that are still retained
-- and match the filter, newest first. The unary plus stops the planner from choosing an index that
-- needs a sort.
-- Index: primary key.
SELECT {{finished_columns}}, 2, 0, iif(:payload, m.result, NULL), iif(:payload, m.payload, NULL)
FROM completed AS m
CROSS JOIN queue AS q ON q.queue_id = m.queue_id
WHERE +m.queue_id = :queue_id AND m.id BETWEEN :first AND :last AND {{retained_completed}} AND {{filter_completed}}
ORDER BY m.id DESC
LIMIT :limit
