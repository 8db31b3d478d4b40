-- Waits for the transactions that are adding messages to queue $1, and blocks new ones (I3).
-- Client transactions share the first lock (function lock_queue). Replicas share the second, whose
-- number is $2 (enqueue_lock.sql). In this order, a slow client does not delay the replicas.
WITH clients AS MATERIALIZED (SELECT pg_advisory_xact_lock($1::bigint))
SELECT pg_advisory_xact_lock(74207420, $2::integer) FROM clients
