-- Blocks the deletion of the target queues until the transaction ends (I3). $1 lists their lock
-- numbers. The insert is a later statement, so it sees a deletion that committed during the wait.
SELECT pg_advisory_xact_lock_shared(74207420, unnest($1::integer[]))
