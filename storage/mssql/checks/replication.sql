-- Reports availability replicas that commits do not wait for. It requires VIEW SERVER STATE.
SELECT N'warning', N'a secondary replica is not synchronized, so a failover to it can lose acknowledged writes',
    N'use AVAILABILITY_MODE = SYNCHRONOUS_COMMIT, or accept that loss', N''
WHERE EXISTS (SELECT 1 FROM sys.dm_hadr_database_replica_states AS r
    WHERE r.database_id = DB_ID() AND r.is_local = 0 AND r.synchronization_state <> 2)
