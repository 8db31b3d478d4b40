-- Reports standbys that commits do not wait for. Every role can see the rows of
-- pg_stat_replication, although most of their columns are hidden.
SELECT 'warning', 'replication is asynchronous, so a failover can lose acknowledged writes',
    'set synchronous_standby_names and keep synchronous_commit on, or accept that loss', ''
WHERE (current_setting('synchronous_standby_names') = '' OR current_setting('synchronous_commit') IN ('off', 'local'))
  AND EXISTS (SELECT 1 FROM pg_stat_replication r
      WHERE NOT EXISTS (SELECT 1 FROM pg_replication_slots s WHERE s.active_pid = r.pid AND s.slot_type = 'logical'))
UNION ALL
SELECT 'fault', 'synchronous_standby_names is set and no standby is connected, so commits wait indefinitely',
    'start the standby, or clear the setting to run without one', ''
WHERE current_setting('synchronous_standby_names') <> '' AND current_setting('synchronous_commit') NOT IN ('off', 'local')
  AND NOT pg_is_in_recovery() AND NOT EXISTS (SELECT 1 FROM pg_stat_replication)
