-- The columns that sqlengine.ScanQueue reads, with durations in microseconds.
queue_id, name, version, create_time, paused, 1000 * default_lease, 1000 * min_lease, 1000 * max_lease, max_attempts,
  1000 * retry_min, 1000 * retry_max, retry_multiplier, retry_jitter, max_in_flight, max_claims_per_second,
  ordering_mode, 1000 * completed_retention, 1000 * dead_retention, max_messages, 1000 * coalesce(max_attempt_duration, 0)
