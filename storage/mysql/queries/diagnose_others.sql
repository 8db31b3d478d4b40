-- Returns the listed claims whose message was settled by a different claim, according to the
-- settlement history (S8).
-- Indexes: primary keys.
SELECT DISTINCT j.i
FROM JSON_TABLE(:list, '$[*]' COLUMNS (
    i INT PATH '$[0]', queue_id BIGINT PATH '$[1]', id BIGINT PATH '$[2]', token CHAR(32) PATH '$[3]')) AS j
STRAIGHT_JOIN queue AS q FORCE INDEX (PRIMARY) ON q.queue_id = j.queue_id
STRAIGHT_JOIN settlement AS s FORCE INDEX (PRIMARY) ON s.id = j.id AND s.token <> UNHEX(j.token) AND s.queue_id = j.queue_id
WHERE s.settle_time + INTERVAL GREATEST(q.completed_retention_us, 600000000) MICROSECOND > {{now}}
