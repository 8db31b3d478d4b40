-- Returns the next @limit claim_call rows created at or before @until, oldest first, as candidates
-- for deletion. Skips locked rows.
-- Index: claim_call_time.
SELECT TOP (@limit) c.queue_id, c.claim_id, c.claim_time, c.held
FROM queuebox.claim_call AS c WITH (READPAST, READCOMMITTEDLOCK, ROWLOCK, INDEX (claim_call_time))
WHERE c.claim_time >= @after_time AND c.claim_time <= @until
    AND (c.claim_time > @after_time OR c.queue_id > @after_queue_id
        OR (c.queue_id = @after_queue_id AND c.claim_id > @after_claim_id))
ORDER BY c.claim_time, c.queue_id, c.claim_id;
