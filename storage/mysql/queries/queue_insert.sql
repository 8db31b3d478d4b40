-- Creates a queue. Its version starts at its id, so it does not match the version of an earlier
-- queue with the same name (I1).
-- The caller has run queue_create_lock.sql and checked that the name is unused.
-- The unique index queue_name enforces that too.
INSERT INTO queue (queue_id, version, name, create_time, paused, default_lease_us, min_lease_us, max_lease_us, max_attempts, retry_min_us,
    retry_max_us, retry_multiplier, retry_jitter, max_in_flight, max_claims_per_second, ordering_mode,
    completed_retention_us, dead_retention_us, max_messages, max_attempt_us)
VALUES (:queue_id, :queue_id, :name, {{now}}, :paused, :default_lease_us, :min_lease_us, :max_lease_us, :max_attempts, :retry_min_us,
    :retry_max_us, :retry_multiplier, :retry_jitter, :max_in_flight, :max_claims_per_second, :ordering_mode,
    :completed_retention_us, :dead_retention_us, :max_messages, NULLIF(:max_attempt_us, 0))
