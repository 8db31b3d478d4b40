-- Returns a queue's token bucket and its number of live leases at :now (L1, L2), or no row if it
-- has never had a limit.
-- Indexes: primary keys.
SELECT l.rate, l.full_ns, (
  SELECT count(*) FROM claim_slot AS s CROSS JOIN message AS m ON m.id = s.id
  WHERE s.queue_id = l.queue_id AND (m.state = 3 OR m.state = 1 AND m.lease_end > :now))
FROM claim_limit AS l
WHERE l.queue_id = :queue_id
