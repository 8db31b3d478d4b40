-- Blocks the deletion of the target queues until the transaction ends (I3). $1 lists their advisory
-- lock numbers. The insert must be a separate, later statement, so that it sees a deletion that
-- committed while this one waited.
SELECT pg_advisory_xact_lock_shared(74207420, unnest($1::integer[]))
