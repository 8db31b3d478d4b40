-- Returns the schema version, or NULL if no migration has been applied (D7).
SELECT max(version_id) FROM queuebox.goose_db_version WHERE is_applied
