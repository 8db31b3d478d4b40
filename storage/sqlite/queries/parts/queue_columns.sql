-- The columns that scanQueue reads.
id, name, create_time, version, paused, default_lease, min_lease, max_lease, max_attempts,
       retry_min, retry_max, retry_multiplier, retry_jitter, max_in_flight, max_claims_per_second,
       ordering, completed_retention, dead_retention, max_messages
