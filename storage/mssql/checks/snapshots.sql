-- Reports old transactions, which retain log records and row versions. It requires VIEW SERVER
-- STATE. transaction_begin_time is in the local time of the server.
SELECT N'warning', CONCAT(N'the transaction of session ', s.session_id, N' has been open for more than 5 minutes'),
    N'end it if it is not needed', CONCAT(N'KILL ', s.session_id, N';')
FROM sys.dm_tran_session_transactions AS s
JOIN sys.dm_tran_active_transactions AS a ON a.transaction_id = s.transaction_id
JOIN sys.dm_tran_database_transactions AS d ON d.transaction_id = s.transaction_id
WHERE d.database_id = DB_ID() AND a.transaction_begin_time < DATEADD(minute, -5, GETDATE())
