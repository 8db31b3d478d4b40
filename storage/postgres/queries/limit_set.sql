-- Creates or updates the claim_limit row of the queue named $1, if the queue has ever had an
-- in-flight or rate limit. Runs in the transaction that changed the queue's settings. Turning
-- max_in_flight on sets fill_time, so that limit_fill.sql counts the existing leases.
-- Index: queue_name_key.
INSERT INTO queuebox.claim_limit AS l (queue_id, in_flight, set_time, fill_time)
SELECT q.queue_id, q.max_in_flight > 0, clock_timestamp(), clock_timestamp()
FROM queuebox.queue q
WHERE q.name = $1::text
  AND (q.max_in_flight > 0 OR q.max_claims_per_second > 0
    OR EXISTS (SELECT 1 FROM queuebox.claim_limit o WHERE o.queue_id = q.queue_id))
ON CONFLICT (queue_id) DO UPDATE
SET in_flight = excluded.in_flight, set_time = excluded.set_time, fill_time = excluded.fill_time
WHERE l.in_flight <> excluded.in_flight
