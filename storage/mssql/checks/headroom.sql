-- Returns the name, value and current use of the connection limit. It requires VIEW SERVER STATE.
SELECT N'user connections', @@MAX_CONNECTIONS, COUNT(*) FROM sys.dm_exec_connections
