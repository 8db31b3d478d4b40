-- Waits for the transactions that are adding messages to queue $1, and blocks new ones (I3). The
-- first advisory lock and the row lock block client transactions (see the function lock_queue).
-- Advisory lock number $2 blocks enqueues by replicas (see enqueue_lock.sql). It is taken last so
-- that replicas can still enqueue while this statement waits for a slow client.
-- Index: queue_pkey.
WITH clients AS MATERIALIZED (SELECT pg_advisory_xact_lock($1::bigint)),
locked AS MATERIALIZED (SELECT FROM clients, queuebox.queue q WHERE q.queue_id = $1 FOR UPDATE OF q)
SELECT pg_advisory_xact_lock(74207420, $2::integer) FROM locked
