-- Lists the objects in the schema (D7). It starts from pg_depend, because pg_class and pg_proc have
-- no index that begins with the schema.
WITH member AS MATERIALIZED (
    SELECT classid, objid FROM pg_depend
    WHERE refclassid = 'pg_namespace'::regclass AND refobjid = to_regnamespace('queuebox')
), relation AS MATERIALIZED (
    SELECT c.oid, c.relname, c.relkind FROM member m JOIN pg_class c ON c.oid = m.objid
    WHERE m.classid = 'pg_class'::regclass
)
SELECT CASE relkind WHEN 'S' THEN 'sequence ' ELSE 'table ' END || relname FROM relation
UNION ALL
SELECT CASE WHEN i.indisprimary THEN 'primary key of ' || r.relname ELSE 'index ' || c.relname END
FROM relation r JOIN pg_index i ON i.indrelid = r.oid JOIN pg_class c ON c.oid = i.indexrelid
WHERE i.indisvalid
UNION ALL
SELECT 'trigger ' || t.tgname FROM relation r JOIN pg_trigger t ON t.tgrelid = r.oid
UNION ALL
SELECT CASE p.prokind WHEN 'p' THEN 'procedure ' ELSE 'function ' END || p.proname
FROM member m JOIN pg_proc p ON p.oid = m.objid WHERE m.classid = 'pg_proc'::regclass
