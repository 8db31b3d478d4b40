-- Undoes claims as unclaim.sql does, for a Claim request that had claim id $4. Does nothing if a
-- retry of that request has since received the claims (C15). Deleting the claim_call row waits for
-- any such retry that is in progress.
-- Indexes: claim_call_pkey, message_pkey.
WITH deleted AS MATERIALIZED (
    DELETE FROM queuebox.claim_call c
    WHERE c.queue_id = $1 AND c.claim_id = $4 AND NOT c.replayed
    RETURNING 1
),
locked AS MATERIALIZED (
    SELECT m.queue_id, m.position, m.lease_end
    FROM unnest($2::bigint[], $3::uuid[]) AS u (position, token)
    JOIN queuebox.message m ON m.queue_id = $1 AND m.position = u.position
        AND CASE WHEN m.token = u.token THEN m.state = 1 ELSE false END
    WHERE EXISTS (SELECT 1 FROM deleted)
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
