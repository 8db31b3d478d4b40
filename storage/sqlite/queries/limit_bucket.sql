-- Returns the token bucket that enforces the rate limit of queue ?1 (L2).
-- Index: primary key.
SELECT rate, full_ns FROM claim_limit WHERE queue_id = ?1
