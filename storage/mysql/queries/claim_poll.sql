-- Checks for claimable messages before a claim opens a transaction (C11). Returns:
--   - the database time and the queue's settings
--   - the earliest ready time of a delayed message
--   - the priority and ready time of the first claimable message in a range of priorities,
--     omitting messages of priority :neg_priority whose ready time is before the scan cursor
--   - how many of :claim_ids already have a claim_call row (C14)
-- Leaves no rows locked.
-- Indexes: primary keys, message_delayed, message_ready.
SELECT {{now}}, q.paused, q.max_in_flight, q.max_claims_per_second, COALESCE(q.max_attempt_us, 0) AS max_attempt_us,
    (SELECT d.ready_time FROM message AS d FORCE INDEX (message_delayed)
        WHERE d.queue_id = :queue_id AND d.stage = 1 ORDER BY d.ready_time, d.id LIMIT 1),
    f.neg_priority, f.ready_time,
    (SELECT COUNT(*) FROM JSON_TABLE(:claim_ids, '$[*]' COLUMNS (claim_id CHAR(32) PATH '$[0]')) AS j
        STRAIGHT_JOIN claim_call AS c ON c.queue_id = :queue_id AND c.claim_id = UNHEX(j.claim_id))
FROM queue AS q
LEFT JOIN (
    SELECT m.neg_priority, m.ready_time
    FROM message AS m FORCE INDEX (message_ready)
    WHERE m.queue_id = :queue_id AND m.stage = 0 AND m.neg_priority >= :first_neg_priority AND m.neg_priority <= :last_neg_priority
      AND (m.neg_priority < :neg_priority OR m.neg_priority > :neg_priority
        OR (m.neg_priority = :neg_priority AND m.ready_time >= :ready_time))
      AND {{claimable}}
    ORDER BY m.neg_priority, m.ready_time, m.id
    LIMIT 1
) AS f ON TRUE
WHERE q.queue_id = :queue_id
