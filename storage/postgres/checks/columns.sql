-- Lists the columns of the tables in the schema (D7).
SELECT 'column ' || c.relname || '.' || a.attname
FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid
WHERE c.relnamespace = to_regnamespace('queuebox') AND c.relkind IN ('r', 'p') AND a.attnum > 0 AND NOT a.attisdropped
