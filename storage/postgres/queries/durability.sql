-- Returns what Open checks: the server version, the encoding, this session's durability settings
-- (D9) and whether the schema exists.
SELECT current_setting('server_version_num')::integer, current_setting('server_version'),
    current_setting('server_encoding'), current_setting('fsync'), current_setting('full_page_writes'),
    current_setting('synchronous_commit'), to_regclass('queuebox.goose_db_version') IS NOT NULL
