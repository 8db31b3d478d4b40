-- Checks for claimable messages before a claim opens a transaction (C11). Returns:
--   - the database time and the queue's settings
--   - the earliest ready time of a delayed message
--   - the priority and ready time of the first claimable message in a range of priorities,
--     omitting messages with @neg_priority that are before the scan cursor, @ready_time
--   - how many of @claim_ids already have a claim_call row (C14)
-- Leaves no rows locked. Skips locked messages, as the claim would.
-- Indexes: primary keys, message_delayed, message_ready.
SELECT {{now}} AS now, q.paused, q.max_in_flight, q.max_claims_per_second, COALESCE(q.max_attempt_us, 0) AS max_attempt_us,
    n.ready_time AS next_ready, f.neg_priority, f.ready_time,
    (SELECT COUNT(*) FROM OPENJSON(@claim_ids) WITH (claim_id uniqueidentifier '$[0]') AS j
        INNER LOOP JOIN queuebox.claim_call AS c WITH (FORCESEEK, INDEX (claim_call_id))
            ON c.queue_id = @queue_id AND c.claim_id = j.claim_id) AS known
FROM queuebox.queue AS q WITH (NOLOCK)
OUTER APPLY (
    SELECT TOP (1) d.ready_time
    FROM queuebox.message AS d WITH (READPAST, READCOMMITTEDLOCK, ROWLOCK, INDEX (message_delayed))
    WHERE d.queue_id = @queue_id AND d.stage = 1
    ORDER BY d.ready_time, d.id
) AS n
OUTER APPLY (
    SELECT TOP (1) m.neg_priority, m.ready_time
    FROM queuebox.message AS m WITH (READPAST, READCOMMITTEDLOCK, ROWLOCK, INDEX (message_ready))
    WHERE m.queue_id = @queue_id AND m.stage = 0 AND m.neg_priority >= @first_neg_priority AND m.neg_priority <= @last_neg_priority
      AND (m.neg_priority <> @neg_priority OR m.ready_time >= @ready_time)
      AND {{claimable}}
    ORDER BY m.neg_priority, m.ready_time, m.id
) AS f
WHERE q.queue_id = @queue_id
