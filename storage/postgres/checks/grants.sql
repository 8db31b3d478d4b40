-- Reports the privileges that this role lacks. See "Privileges" in docs/reference/postgres.md.
WITH relation AS MATERIALIZED (
    SELECT oid, relname, relkind FROM pg_class WHERE relnamespace = to_regnamespace('queuebox')
), missing (privileges, object) AS (
    SELECT 'USAGE', 'SCHEMA queuebox' WHERE NOT has_schema_privilege(to_regnamespace('queuebox'), 'USAGE')
    UNION ALL
    SELECT string_agg(p, ', '), format('queuebox.%I', relname)
    FROM relation, unnest(ARRAY['SELECT', 'INSERT', 'UPDATE', 'DELETE']) p
    WHERE relkind IN ('r', 'p') AND (relname <> 'goose_db_version' OR p = 'SELECT') AND NOT has_table_privilege(oid, p)
    GROUP BY relname
    UNION ALL
    SELECT 'USAGE', format('SEQUENCE queuebox.%I', relname) FROM relation
    WHERE CASE WHEN relkind = 'S' AND relname NOT LIKE 'goose%' THEN NOT has_sequence_privilege(oid, 'USAGE') END
)
SELECT 'fault', format('the role lacks %s on %s', privileges, object), 'grant it as the owner',
    format('GRANT %s ON %s TO %I;', privileges, object, current_user)
FROM missing
