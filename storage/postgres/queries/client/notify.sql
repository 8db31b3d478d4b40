-- Wakes the replicas when a client transaction commits (E12). It is optional, because they also
-- poll every second. NOTIFY takes a database-wide lock at commit and cannot be used in a prepared
-- (two-phase) transaction.
SELECT pg_notify('queuebox', 'client_tx')
