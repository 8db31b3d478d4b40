-- Reports a database that rejects this session's writes.
SELECT 'fault', 'the database is a read-only standby', 'connect to the primary, or promote this standby', ''
WHERE pg_is_in_recovery()
UNION ALL
SELECT 'fault', 'default_transaction_read_only is on',
    format('if this is the primary, turn it off (source of the current value: %s)', source),
    CASE WHEN source <> 'client' THEN format('ALTER ROLE %I IN DATABASE %I SET %s = off;', session_user, current_database(), name) END
FROM pg_settings WHERE name = 'default_transaction_read_only' AND setting = 'on'
