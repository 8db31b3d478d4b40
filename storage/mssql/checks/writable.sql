-- Returns READ_ONLY for a read-only database or a secondary replica, and READ_WRITE otherwise (D15).
SELECT COALESCE(CAST(DATABASEPROPERTYEX(DB_NAME(), 'Updateability') AS nvarchar(128)), N'') AS updateability
