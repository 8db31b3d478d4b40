-- Returns the schema version (D7). The table has one row per migration and needs no index.
SELECT COALESCE(MAX(v.version_id), 0) AS version
FROM queuebox.goose_db_version AS v
WHERE v.is_applied = 1
