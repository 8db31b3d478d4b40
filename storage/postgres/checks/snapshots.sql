-- Reports what keeps VACUUM from removing dead rows. A snapshot affects only its own database. A
-- transaction that has written affects every database.
SELECT 'warning', format('the transaction of process %s has blocked VACUUM for %s', pid, date_trunc('second', now() - xact_start)),
    'end it if it is not needed, and set idle_in_transaction_session_timeout', format('SELECT pg_terminate_backend(%s);', pid)
FROM pg_stat_activity
WHERE xact_start < now() - interval '5 minutes' AND backend_type = 'client backend'
  AND (backend_xid IS NOT NULL OR backend_xmin IS NOT NULL AND datname = current_database())
UNION ALL
SELECT 'warning', format('prepared transaction %L has blocked VACUUM for %s', gid, date_trunc('second', now() - prepared)),
    format('have its coordinator finish it, or roll it back in database %I', database), format('ROLLBACK PREPARED %L;', gid)
FROM pg_prepared_xacts WHERE prepared < now() - interval '5 minutes'
UNION ALL
SELECT 'warning', format('replication slot %s is inactive and retains WAL or dead rows', slot_name),
    'start its consumer, or drop the slot if it is not needed', format('SELECT pg_drop_replication_slot(%L);', slot_name)
FROM pg_replication_slots WHERE NOT active AND (restart_lsn IS NOT NULL OR xmin IS NOT NULL)
UNION ALL
SELECT 'warning', format('a standby has blocked VACUUM for %s transactions', max(age(horizon))),
    'end the long query on the standby, or turn hot_standby_feedback off', ''
FROM (SELECT xmin FROM pg_replication_slots WHERE active UNION ALL SELECT backend_xmin FROM pg_stat_replication) s (horizon)
HAVING max(age(horizon)) > 1000000
UNION ALL
SELECT 'skipped', 'this role cannot see the age of other roles'' transactions', 'grant pg_read_all_stats',
    format('GRANT pg_read_all_stats TO %I;', current_user)
WHERE NOT pg_has_role('pg_read_all_stats', 'USAGE')
