-- Waits for the transactions that are adding messages to queue $1, and blocks new ones (I3). The
-- first lock blocks client transactions (see the function lock_queue). The second, number $2,
-- blocks enqueues by replicas (see enqueue_lock.sql). It is taken last so that replicas can still
-- enqueue while this statement waits for a slow client.
WITH clients AS MATERIALIZED (SELECT pg_advisory_xact_lock($1::bigint))
SELECT pg_advisory_xact_lock(74207420, $2::integer) FROM clients
