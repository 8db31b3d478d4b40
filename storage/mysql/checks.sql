-- Inspects the schema and the database. These statements are not templates.

-- name: catalog
-- Lists the objects in the database. CONVERT gives all branches the same collation.
SELECT CONVERT(CONCAT('table ', table_name) USING utf8mb4) AS name FROM information_schema.tables WHERE table_schema = DATABASE()
UNION ALL
SELECT IF(index_name = 'PRIMARY', CONVERT(CONCAT('primary key of ', table_name) USING utf8mb4), CONVERT(CONCAT('index ', index_name) USING utf8mb4))
FROM information_schema.statistics WHERE table_schema = DATABASE() AND seq_in_index = 1
UNION ALL
SELECT CONCAT(IF(routine_type = 'FUNCTION', 'function ', 'procedure '), CONVERT(routine_name USING utf8mb4))
FROM information_schema.routines WHERE routine_schema = DATABASE()

-- name: columns
-- Lists the columns of the tables in the database.
SELECT CONCAT('column ', CONVERT(table_name USING utf8mb4), '.', CONVERT(column_name USING utf8mb4))
FROM information_schema.columns WHERE table_schema = DATABASE()

-- name: writable
-- Returns the read-only settings, and the database in which to look for slow commits.
SELECT @@global.read_only, @@global.innodb_read_only, DATABASE()

-- name: standby_waits
-- Returns a row if any session waits for a semisynchronous standby. It needs no privilege.
SHOW GLOBAL STATUS WHERE Variable_name IN ('Rpl_semi_sync_master_wait_sessions', 'Rpl_semi_sync_source_wait_sessions') AND Value <> '0'

-- name: snapshots
-- Reports old transactions, which keep InnoDB from purging old row versions. It requires the
-- PROCESS privilege. trx_started is in the time zone of the server's host. A prepared XA
-- transaction whose client has disconnected has thread id 0.
SELECT 'warning', CONCAT('the transaction of connection ', trx_mysql_thread_id, ' has been open for more than 5 minutes'),
    IF(trx_mysql_thread_id = 0, 'find it with XA RECOVER and finish it', 'end it if it is not needed'),
    IF(trx_mysql_thread_id = 0, '', CONCAT('KILL ', trx_mysql_thread_id, ';'))
FROM information_schema.innodb_trx
WHERE trx_started < CONVERT_TZ(UTC_TIMESTAMP(), '+00:00', 'SYSTEM') - INTERVAL 5 MINUTE
