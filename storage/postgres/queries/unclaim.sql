-- Undoes claims ($2 positions, $3 tokens) on queue $1 that never reached their worker (C15). The
-- delivery attempt is not counted, the message is ready at once and no history is written.
--
-- Fails if a row is locked. Skipping the row would leave a lease that no worker holds, and waiting
-- could deadlock with a retry of the claim.
--
-- Index: message_pkey.
WITH locked AS MATERIALIZED (
    SELECT m.queue_id, m.position, m.lease_end
    FROM unnest($2::bigint[], $3::uuid[]) AS u (position, token)
    JOIN queuebox.message m ON m.queue_id = $1 AND m.position = u.position
        AND CASE WHEN m.token = u.token THEN m.state = 1 ELSE false END
    FOR UPDATE OF m NOWAIT
),
released AS (
    UPDATE queuebox.message m
    SET state = 0, stage = 0, ready_time = clock_timestamp(), attempt = m.attempt - 1,
        token = NULL, lease_end = NULL, claim_time = NULL, lease_ms = NULL
    FROM locked l
    WHERE m.queue_id = l.queue_id AND m.position = l.position AND l.lease_end > clock_timestamp()
    RETURNING 1
)
SELECT clock_timestamp(), (SELECT count(*) FROM released)
