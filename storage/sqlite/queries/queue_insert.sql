-- Creates a queue, rounding durations up to milliseconds. The caller has checked that
-- the name is unused. The version starts at the id, so it does not match the version of an earlier
-- queue with the same name (I1).
INSERT INTO queue (queue_id, name, create_time, version,
  paused, default_lease, min_lease, max_lease,
  max_attempts, retry_min, retry_max, retry_multiplier,
  retry_jitter, max_in_flight, max_claims_per_second, ordering_mode,
  completed_retention, dead_retention, max_messages, max_attempt_duration)
VALUES (:queue_id, :name, {{now}}, :queue_id,
  :paused, (:default_lease_us + 999) / 1000, (:min_lease_us + 999) / 1000, (:max_lease_us + 999) / 1000,
  :max_attempts, (:retry_min_us + 999) / 1000, (:retry_max_us + 999) / 1000, :retry_multiplier,
  :retry_jitter, :max_in_flight, :max_claims_per_second, :ordering_mode,
  (:completed_retention_us + 999) / 1000, (:dead_retention_us + 999) / 1000, :max_messages,
  nullif((:max_attempt_us + 999) / 1000, 0))
