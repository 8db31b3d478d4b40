-- Takes the advisory lock that serializes queue creation, so that the limit on the number of queues
-- is exact.
SELECT pg_advisory_xact_lock(7420742074207421)
