-- Returns a queue's token bucket and its number of in-flight messages at :now (L1, L2). Returns no
-- row if the queue has never had an in-flight or rate limit.
-- Indexes: primary keys.
SELECT l.rate, l.full_ns, (
  SELECT count(*) FROM claim_slot AS s CROSS JOIN message AS m ON m.id = s.id
  WHERE s.queue_id = l.queue_id AND (m.state = 3 OR m.state = 1 AND m.lease_end > :now))
FROM claim_limit AS l
WHERE l.queue_id = :queue_id
