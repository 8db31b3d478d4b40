-- Creates the queue named $1. Returns no row if the name exists or there are already $2 queues (0
-- means no limit). The version starts at the id, so it does not match the version of an earlier
-- queue with the same name (I1).
-- Index: queue_name_key.
INSERT INTO queuebox.queue AS q (name, create_time, paused, default_lease_us, min_lease_us, max_lease_us, max_attempts,
    retry_min_us, retry_max_us, retry_multiplier, retry_jitter, max_in_flight, max_claims_per_second,
    ordering_mode, completed_retention_us, dead_retention_us, max_messages, max_attempt_us, queue_id, version)
SELECT $1::text, clock_timestamp(), $3::boolean, $4::bigint, $5::bigint, $6::bigint, $7::integer,
    $8::bigint, $9::bigint, $10::double precision, $11::double precision, $12::integer, $13::double precision,
    $14::smallint, $15::bigint, $16::bigint, $17::bigint, nullif($18::bigint, 0), $19::bigint, $19
WHERE $2::bigint = 0 OR (SELECT count(*) FROM queuebox.queue) < $2::bigint
ON CONFLICT (name) DO NOTHING
RETURNING {{queue_columns}}
