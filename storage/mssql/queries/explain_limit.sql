-- Returns a queue's rate limit state and its number of unexpired leases at @now (L1, L2), or no row
-- if the queue has never set max_in_flight or max_claims_per_second. Takes no locks. The result may
-- include uncommitted changes.
-- Indexes: primary keys.
SELECT l.rate, l.full_ns, (
    SELECT COUNT(*) FROM queuebox.claim_slot AS s WITH (NOLOCK)
    INNER JOIN queuebox.message AS m WITH (NOLOCK, FORCESEEK, INDEX (message_id)) ON m.id = s.id
    WHERE s.queue_id = @queue_id AND m.queue_id = @queue_id AND (m.state = 3 OR (m.state = 1 AND m.lease_end > @now))) AS leased
FROM queuebox.claim_limit AS l WITH (NOLOCK) WHERE l.queue_id = @queue_id
