-- Reports old transactions, which keep InnoDB from purging old row versions. It requires the
-- PROCESS privilege. trx_started is in the time zone of the server's host. A prepared XA
-- transaction whose client has disconnected has thread id 0.
SELECT 'warning', CONCAT('the transaction of connection ', trx_mysql_thread_id, ' has been open for more than 5 minutes'),
    IF(trx_mysql_thread_id = 0, 'find it with XA RECOVER and finish it', 'end it if it is not needed'),
    IF(trx_mysql_thread_id = 0, '', CONCAT('KILL ', trx_mysql_thread_id, ';'))
FROM information_schema.innodb_trx
WHERE trx_started < CONVERT_TZ(UTC_TIMESTAMP(), '+00:00', 'SYSTEM') - INTERVAL 5 MINUTE
