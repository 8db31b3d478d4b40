-- Returns an identifier that changes when the database is replaced, and the last message position
-- assigned. A failover or move changes the server's start time. A restore changes the database's
-- OID or its tables' files. A restart or VACUUM FULL also changes the identifier, which is
-- harmless.
SELECT concat_ws(' ', extract(epoch FROM pg_postmaster_start_time()),
        (SELECT oid FROM pg_database WHERE datname = current_database()),
        pg_relation_filenode('queuebox.message'), pg_relation_filenode('queuebox.incoming')),
    coalesce((SELECT last_value FROM pg_sequences WHERE schemaname = 'queuebox' AND sequencename = 'message_position'), 0)
