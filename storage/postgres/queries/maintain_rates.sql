-- Deletes up to $1 claim_rate rows that a newer row of the same queue has superseded.
-- Index: claim_rate_pkey.
DELETE FROM queuebox.claim_rate p
USING (
    SELECT o.queue_id, o.seq
    FROM queuebox.claim_rate o
    WHERE o.seq < (SELECT max(n.seq) FROM queuebox.claim_rate n WHERE n.queue_id = o.queue_id)
    ORDER BY o.queue_id, o.seq
    LIMIT $1
) old
WHERE p.queue_id = old.queue_id AND p.seq = old.seq
