-- Returns two reasons why a write could not commit, without writing (D15): whether the session is
-- read-only, and whether commits wait for a synchronous standby although none is connected. Every
-- role can count the rows of pg_stat_replication.
SELECT current_setting('transaction_read_only')::boolean,
    CASE WHEN current_setting('synchronous_standby_names') = '' OR current_setting('synchronous_commit') IN ('off', 'local')
        THEN false ELSE NOT EXISTS (SELECT FROM pg_catalog.pg_stat_replication) END
