-- The positions that enqueue_new_keys.sql assigned in this transaction. In later transactions, the
-- setting is an empty string, which is not a valid array, so nullif converts it to NULL.
nullif(current_setting('queuebox.positions', true), '')::bigint[]
