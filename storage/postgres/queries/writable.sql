-- Tests whether a write could commit, without writing (D15). The first column is true if the
-- session is read-only. The second is true if commits need a synchronous standby and none is
-- connected. Counting the rows of pg_stat_replication requires no privilege.
SELECT current_setting('transaction_read_only')::boolean,
    CASE WHEN current_setting('synchronous_standby_names') = '' OR current_setting('synchronous_commit') IN ('off', 'local')
        THEN false ELSE NOT EXISTS (SELECT FROM pg_catalog.pg_stat_replication) END
