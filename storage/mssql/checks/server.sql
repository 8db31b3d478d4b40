-- Returns the server and database properties that Open checks. The current database is always
-- visible in sys.databases. It is matched by name because DB_ID() can differ from database_id on
-- Azure SQL. Babelfish is recognized by its own property, because its @@VERSION is configurable.
SELECT CAST(SERVERPROPERTY('EngineEdition') AS int) AS edition,
    CAST(SERVERPROPERTY('ProductVersion') AS nvarchar(128)) AS product,
    CASE WHEN SERVERPROPERTY('Babelfish') IS NULL THEN @@VERSION ELSE N'Babelfish' END AS version,
    CAST(d.compatibility_level AS int) AS compatibility,
    CAST(d.delayed_durability AS int) AS delayed_durability,
    CAST(CASE WHEN CAST(DATABASEPROPERTYEX(DB_NAME(), 'Updateability') AS nvarchar(128)) = N'READ_ONLY' THEN 1 ELSE 0 END AS bit) AS read_only,
    @@OPTIONS AS options
FROM sys.databases AS d
WHERE d.name = DB_NAME()
