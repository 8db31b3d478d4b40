-- Fast path for settle.sql when every item is a completion. $1 to $3 are queue ids, distinct
-- positions and tokens.
--
-- It locks the rows by id, state and token, skipping locked ones; the CASE makes the planner look
-- up each message by its id. It then reads the clock and checks the leases of the locked rows (S2,
-- S13). The insert into the completed table and the delete from the message table each use a single
-- ctid scan. Both miss a row that was updated after this statement began, and the caller retries
-- that item.
--
-- Returns one row. If some items were not completed, the row lists the completed positions and the
-- positions of claims that are lost because their lease had expired. The status of any other item
-- is unknown.
--
-- Indexes: message_pkey, ordering_key_pkey.
WITH locked AS MATERIALIZED (
    SELECT u.position, m.tid, m.lease_end
    FROM (
        SELECT unnest($1::bigint[]) AS queue_id, unnest($2::bigint[]) AS position, unnest($3::uuid[]) AS token
    ) u
    CROSS JOIN LATERAL (
        SELECT m.ctid AS tid, m.lease_end
        FROM queuebox.message m
        WHERE m.queue_id = u.queue_id AND m.position = u.position
          AND CASE WHEN m.token = u.token THEN m.state = 1 ELSE false END
        FOR UPDATE SKIP LOCKED
    ) m
),
-- count(*) forces all locks to be taken before the clock is read.
checked AS MATERIALIZED (
    SELECT c.now, ARRAY(SELECT l.tid FROM locked l WHERE l.lease_end > c.now) AS tids
    FROM (SELECT clock_timestamp() AS now FROM (SELECT count(*) FROM locked) all_locks OFFSET 0) c
),
removed AS (
    DELETE FROM queuebox.message m
    WHERE m.ctid = ANY ((SELECT j.tids FROM checked j)::tid[])
    RETURNING m.position{{if eq . "ordered"}}, m.key_id, m.stage{{end}}
),
completed AS (
    INSERT INTO queuebox.completed ({{copied_columns}},
        position, finish_time, ready_time, expire_time, token, priority, attempt, max_attempts, last_error,
        reason_code, ordering_key)
    SELECT {{copied_columns "m"}},
        m.position, (SELECT j.now FROM checked j), m.ready_time, m.expire_time, m.token, m.priority, m.attempt,
        m.max_attempts, m.last_error, m.reason_code,
        CASE WHEN m.key_id IS NULL THEN NULL ELSE (SELECT k.name FROM queuebox.ordering_key k WHERE k.key_id = m.key_id) END
    FROM queuebox.message m
    WHERE m.ctid = ANY ((SELECT j.tids FROM checked j)::tid[])
)
{{- if eq . "ordered"}}, {{promote_next}}{{end}}
SELECT clock_timestamp(), (SELECT j.now FROM checked j), count(*),
    CASE WHEN count(*) < cardinality($2) THEN array_agg(r.position) END,
    CASE WHEN count(*) < cardinality($2)
        THEN ARRAY(SELECT l.position FROM locked l WHERE l.lease_end <= (SELECT j.now FROM checked j)) END
    {{- if eq . "ordered"}}, (SELECT array_agg(DISTINCT p.queue_id) FROM promoted p){{end}}
FROM removed r
