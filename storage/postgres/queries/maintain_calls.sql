-- Deletes up to $1 claim_call rows that are over an hour old and whose claims have all ended. It
-- starts at claim time $2 and skips locked rows. Returns whether the limit was reached and the
-- value of $2 for the next batch.
-- Indexes: claim_call_time, message_pkey.
WITH old AS MATERIALIZED (
    SELECT c.ctid AS tid
    FROM queuebox.claim_call c
    WHERE c.claim_time >= $2::timestamptz AND c.claim_time < statement_timestamp() - interval '1 hour'
      AND NOT EXISTS (
        SELECT 1
        FROM unnest(c.positions, c.tokens) AS held (position, token)
        JOIN queuebox.message m ON m.queue_id = c.queue_id AND m.position = held.position
        WHERE m.token = held.token AND m.state IN (1, 3)
      )
    ORDER BY c.claim_time
    LIMIT $1::bigint
    FOR UPDATE OF c SKIP LOCKED
),
deleted AS (
    DELETE FROM queuebox.claim_call c WHERE c.ctid = ANY (ARRAY(SELECT o.tid FROM old o))
    RETURNING c.claim_time
)
SELECT count(*) >= $1::bigint, coalesce(max(d.claim_time), $2::timestamptz) FROM deleted d
