-- Sends the payload $1 to all replicas. One notification covers many queues, because NOTIFY takes a
-- database-wide lock at commit.
SELECT pg_notify('queuebox', $1::text)
