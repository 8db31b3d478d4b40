-- Returns a queue's claim_slot rows, each of which tracks one lease for the max_in_flight limit.
-- The held column is 2 if the slot's message is leased or has a settlement mark, 1 if its lease
-- appears to have expired, and 0 if the slot is free. The caller has locked the queue's claim_limit
-- row. A locked message counts as leased, so the statement never waits for a client transaction. It
-- waits only for a row that a replica is deleting, which is brief.
-- Indexes: claim_slot_number, message_id.
SELECT s.slot, s.id,
    CASE WHEN m.id IS NULL AND (o.id IS NOT NULL OR w.id IS NOT NULL) THEN 2
        WHEN m.state = 3 THEN 2
        WHEN m.state = 1 AND m.lease_end > {{now}} THEN 2
        WHEN m.state = 1 THEN 1
        ELSE 0 END AS held,
    CASE m.state WHEN 1 THEN m.lease_end END AS lease_end
FROM queuebox.claim_slot AS s
LEFT OUTER LOOP JOIN queuebox.message AS m WITH (READPAST, READCOMMITTEDLOCK, ROWLOCK, FORCESEEK, INDEX (message_id))
    ON m.id = s.id
OUTER APPLY (
    SELECT TOP (1) d.id FROM queuebox.message AS d WITH (NOLOCK, FORCESEEK, INDEX (message_id))
        WHERE d.id = s.id AND m.id IS NULL) AS o
OUTER APPLY (
    SELECT TOP (1) d.id FROM queuebox.message AS d WITH (READCOMMITTEDLOCK, ROWLOCK, FORCESEEK, INDEX (message_id))
    WHERE d.id = s.id AND m.id IS NULL AND o.id IS NULL) AS w
WHERE s.queue_id = @queue_id;
