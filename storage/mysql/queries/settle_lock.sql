-- Locks the messages of the listed claims and returns the columns needed to choose each
-- settlement's outcome. Skips locked rows. The clock is read after each row is locked, and the
-- later statement that applies the settlement checks the lease again (S13).
-- Index: primary key.
SELECT j.i, {{now}}, m.lease_end, m.key_id, m.stage < 2, m.cancel_requested,
    COALESCE(m.expire_time <= {{now}}, 0), m.attempt, m.max_attempts
FROM JSON_TABLE(:list, '$[*]' COLUMNS (
    i INT PATH '$[0]', queue_id BIGINT PATH '$[1]', id BIGINT PATH '$[2]', token CHAR(32) PATH '$[3]')) AS j
STRAIGHT_JOIN message AS m FORCE INDEX (PRIMARY) ON m.id = j.id AND m.queue_id = j.queue_id
WHERE m.state = 1 AND m.token = UNHEX(j.token)
FOR UPDATE /*!80000 OF m */ SKIP LOCKED
