-- Identifies the copy of the data that this session sees, and returns the last message position
-- assigned. The start time changes with a failover or move. The database or the files of its tables
-- change with a restore. Harmless events, such as a restart or VACUUM FULL, also change the result.
SELECT concat_ws(' ', extract(epoch FROM pg_postmaster_start_time()),
        (SELECT oid FROM pg_database WHERE datname = current_database()),
        pg_relation_filenode('queuebox.message'), pg_relation_filenode('queuebox.incoming')),
    coalesce((SELECT last_value FROM pg_sequences WHERE schemaname = 'queuebox' AND sequencename = 'message_position'), 0)
