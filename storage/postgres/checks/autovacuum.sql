-- Reports settings that disable autovacuum. These include track_counts = off, because autovacuum
-- relies on those statistics to find dead rows.
SELECT 'fault', name || ' is off, so dead rows accumulate', 'turn it on', format(E'ALTER SYSTEM SET %s = on;\nSELECT pg_reload_conf();', name)
FROM pg_settings WHERE name IN ('autovacuum', 'track_counts') AND setting = 'off'
UNION ALL
SELECT 'fault', 'autovacuum is disabled for table ' || relname, 'enable it', format('ALTER TABLE queuebox.%I RESET (autovacuum_enabled);', relname)
FROM pg_class, pg_options_to_table(reloptions)
WHERE relnamespace = to_regnamespace('queuebox') AND CASE WHEN option_name = 'autovacuum_enabled' THEN NOT option_value::boolean END
