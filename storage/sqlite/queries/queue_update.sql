-- Replaces the settings of a queue, rounding durations up to milliseconds, and increments its
-- version. Enabling max_in_flight fires the queue_limited trigger.
-- Index: primary key.
UPDATE queue
SET version = version + 1,
  paused = :paused,
  default_lease = (:default_lease_us + 999) / 1000,
  min_lease = (:min_lease_us + 999) / 1000,
  max_lease = (:max_lease_us + 999) / 1000,
  max_attempts = :max_attempts,
  retry_min = (:retry_min_us + 999) / 1000,
  retry_max = (:retry_max_us + 999) / 1000,
  retry_multiplier = :retry_multiplier,
  retry_jitter = :retry_jitter,
  max_in_flight = :max_in_flight,
  max_claims_per_second = :max_claims_per_second,
  ordering_mode = :ordering_mode,
  completed_retention = (:completed_retention_us + 999) / 1000,
  dead_retention = (:dead_retention_us + 999) / 1000,
  max_messages = :max_messages,
  max_attempt_duration = nullif((:max_attempt_us + 999) / 1000, 0)
WHERE queue_id = :queue_id
