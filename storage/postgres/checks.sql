-- Inspects the schema and the database. These statements are not templates.

-- name: startup
-- Returns the faults that Open looks for (D9), as check name, problem, remedy and SQL.
SELECT 'version', format('PostgreSQL %s is not supported', current_setting('server_version')), 'upgrade to 14 or later', ''
WHERE current_setting('server_version_num')::integer < 140000
UNION ALL
SELECT 'settings', 'database encoding is ' || current_setting('server_encoding'), 'create the database with ENCODING ''UTF8''', ''
WHERE current_setting('server_encoding') <> 'UTF8'
UNION ALL
SELECT 'durability', name || ' is off', format('turn it on (source of the current value: %s)', source),
    -- SQL cannot override a value from the URL or the server's command line.
    CASE WHEN source IN ('client', 'command line') THEN ''
        WHEN context = 'user' THEN format('ALTER ROLE %I IN DATABASE %I SET %s = on;', session_user, current_database(), name)
        ELSE format(E'ALTER SYSTEM SET %s = on;\nSELECT pg_reload_conf();', name) END
FROM pg_settings WHERE name IN ('fsync', 'full_page_writes', 'synchronous_commit') AND setting = 'off'
UNION ALL
SELECT 'durability', relname || ' is unlogged', 'make it logged; a crash empties it, and standbys do not receive it',
    format('ALTER %s queuebox.%I SET LOGGED;', CASE relkind WHEN 'S' THEN 'SEQUENCE' ELSE 'TABLE' END, relname)
FROM pg_class WHERE relnamespace = to_regnamespace('queuebox') AND relkind IN ('r', 'S') AND relpersistence = 'u'

-- name: generation
-- Returns an identifier that changes when the database is replaced, and the last message position
-- assigned. A failover or move changes the server's start time. A restore changes the database's
-- OID or its tables' files. A restart or VACUUM FULL also changes the identifier, which is
-- harmless.
SELECT concat_ws(' ', extract(epoch FROM pg_postmaster_start_time()),
        (SELECT oid FROM pg_database WHERE datname = current_database()),
        pg_relation_filenode('queuebox.message'), pg_relation_filenode('queuebox.incoming')),
    coalesce((SELECT last_value FROM pg_sequences WHERE schemaname = 'queuebox' AND sequencename = 'message_position'), 0)

-- name: catalog
-- Lists the objects in the schema. It starts from pg_depend, because pg_class and pg_proc have
-- no index that begins with the schema.
WITH member AS MATERIALIZED (
    SELECT classid, objid FROM pg_depend
    WHERE refclassid = 'pg_namespace'::regclass AND refobjid = to_regnamespace('queuebox')
), relation AS MATERIALIZED (
    SELECT c.oid, c.relname, c.relkind FROM member m JOIN pg_class c ON c.oid = m.objid
    WHERE m.classid = 'pg_class'::regclass
)
SELECT CASE relkind WHEN 'S' THEN 'sequence ' ELSE 'table ' END || relname AS name FROM relation
UNION ALL
SELECT CASE WHEN i.indisprimary THEN 'primary key of ' || r.relname ELSE 'index ' || c.relname END
FROM relation r JOIN pg_index i ON i.indrelid = r.oid JOIN pg_class c ON c.oid = i.indexrelid
WHERE i.indisvalid
UNION ALL
SELECT 'trigger ' || t.tgname FROM relation r JOIN pg_trigger t ON t.tgrelid = r.oid
UNION ALL
SELECT CASE p.prokind WHEN 'p' THEN 'procedure ' ELSE 'function ' END || p.proname
FROM member m JOIN pg_proc p ON p.oid = m.objid WHERE m.classid = 'pg_proc'::regclass

-- name: columns
-- Lists the columns of the tables in the schema.
SELECT 'column ' || c.relname || '.' || a.attname
FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid
WHERE c.relnamespace = to_regnamespace('queuebox') AND c.relkind IN ('r', 'p') AND a.attnum > 0 AND NOT a.attisdropped

-- name: counters
-- Returns a name and a repair statement for each counter that is behind the stored ids.
--
-- A repair cannot lower a sequence. Repairs run one at a time, and each first checks that the
-- sequence is still behind. The new value leaves a gap that concurrent calls to nextval cannot
-- cross between that check and setval.
--
-- Indexes: primary keys, with a few lookups per queue. The short-lived rows of incoming and marked
-- are read in full, and so is ordering_key.
WITH counter AS MATERIALIZED (
    SELECT sequencename::text AS name, format('%I.%I', schemaname, sequencename) AS qualified,
        coalesce(last_value, 0) + increment_by AS next
    FROM pg_sequences WHERE schemaname = 'queuebox'
),
behind AS MATERIALIZED (
    SELECT c.name, c.qualified, c.next, CASE c.name
        WHEN 'message_position' THEN (SELECT max(greatest(
            (SELECT max(first_position) FROM queuebox.ordering_key WHERE first_position >= c.next),
            (SELECT max(position) FROM queuebox.message WHERE queue_id = q.queue_id AND position >= c.next),
            (SELECT max(position) FROM queuebox.completed WHERE queue_id = q.queue_id AND position >= c.next),
            (SELECT max(position) FROM queuebox.dead WHERE queue_id = q.queue_id AND position >= c.next)
        )) FROM queuebox.queue q)
        WHEN 'ordering_key_key_id_seq' THEN (SELECT max(key_id) FROM queuebox.ordering_key WHERE key_id >= c.next)
        WHEN 'claim_usage_seq_seq' THEN (SELECT max(
            (SELECT max(seq) FROM queuebox.claim_usage WHERE queue_id = q.queue_id)
        ) FROM queuebox.claim_limit q)
        WHEN 'incoming_seq_seq' THEN (SELECT max(seq) FROM queuebox.incoming)
        WHEN 'marked_seq_seq' THEN (SELECT max(seq) FROM queuebox.marked)
        END AS used
    FROM counter c
    WHERE has_sequence_privilege(c.qualified, 'USAGE, SELECT')
)
-- Applications may have enqueued while the sequence was behind, so that seq no longer gives the order
-- of the incoming rows (O10). The repair then renumbers them by create time.
SELECT qualified, format(
    CASE WHEN waiting = 0 THEN '%1$s;' ELSE 'WITH raised AS MATERIALIZED (%1$s) UPDATE queuebox.incoming i SET seq = %2$s + o.n '
        'FROM raised, (SELECT ctid AS tid, row_number() OVER (ORDER BY create_time, seq) AS n FROM queuebox.incoming) o '
        'WHERE i.ctid = o.tid;' END,
    format('SELECT setval(%1$L, %2$s) FROM pg_advisory_xact_lock(74207420, 1) WHERE nextval(%1$L) <= %3$s',
        qualified, used / 4 * 4 + 1000000 + waiting * 2, used), used)
FROM behind, LATERAL (SELECT count(*) AS waiting FROM queuebox.incoming WHERE name = 'incoming_seq_seq' AND used >= next) w
WHERE used >= next

-- name: autovacuum
-- Reports settings that disable autovacuum. These include track_counts = off, because autovacuum
-- relies on those statistics to find dead rows.
SELECT 'fault', name || ' is off, so dead rows accumulate', 'turn it on', format(E'ALTER SYSTEM SET %s = on;\nSELECT pg_reload_conf();', name)
FROM pg_settings WHERE name IN ('autovacuum', 'track_counts') AND setting = 'off'
UNION ALL
SELECT 'fault', 'autovacuum is disabled for table ' || relname, 'enable it', format('ALTER TABLE queuebox.%I RESET (autovacuum_enabled);', relname)
FROM pg_class, pg_options_to_table(reloptions)
WHERE relnamespace = to_regnamespace('queuebox') AND CASE WHEN option_name = 'autovacuum_enabled' THEN NOT option_value::boolean END

-- name: grants
-- Reports the privileges that this role lacks. See "Privileges" in docs/reference/postgres.md.
WITH relation AS MATERIALIZED (
    SELECT oid, relname, relkind FROM pg_class WHERE relnamespace = to_regnamespace('queuebox')
), missing (privileges, object) AS (
    SELECT 'USAGE', 'SCHEMA queuebox' WHERE NOT has_schema_privilege(to_regnamespace('queuebox'), 'USAGE')
    UNION ALL
    SELECT string_agg(p, ', '), format('queuebox.%I', relname)
    FROM relation, unnest(ARRAY['SELECT', 'INSERT', 'UPDATE', 'DELETE']) p
    WHERE relkind IN ('r', 'p') AND (relname <> 'queuebox_version' OR p = 'SELECT') AND NOT has_table_privilege(oid, p)
    GROUP BY relname
    UNION ALL
    SELECT 'USAGE', format('SEQUENCE queuebox.%I', relname) FROM relation
    WHERE CASE WHEN relkind = 'S' THEN NOT has_sequence_privilege(oid, 'USAGE') END
)
SELECT 'fault', format('the role lacks %s on %s', privileges, object), 'grant it as the owner',
    format('GRANT %s ON %s TO %I;', privileges, object, current_user)
FROM missing

-- name: headroom
-- Returns the name, value and current use of each connection limit.
SELECT 'max_connections', current_setting('max_connections')::integer - current_setting('superuser_reserved_connections')::integer
    - coalesce(current_setting('reserved_connections', true)::integer, 0), count(*)
FROM pg_stat_activity WHERE datid IS NOT NULL AND usesysid IS NOT NULL
UNION ALL
SELECT 'the CONNECTION LIMIT of the role', rolconnlimit, (SELECT count(*) FROM pg_stat_activity WHERE usesysid = r.oid)
FROM pg_roles r WHERE rolname = session_user AND rolconnlimit >= 0
UNION ALL
SELECT 'the CONNECTION LIMIT of the database', datconnlimit, (SELECT count(*) FROM pg_stat_activity WHERE datid = d.oid)
FROM pg_database d WHERE datname = current_database() AND datconnlimit >= 0

-- name: replication
-- Reports standbys that commits do not wait for. Every role can see the rows of
-- pg_stat_replication, although most of their columns are hidden.
SELECT 'warning', 'replication is asynchronous, so a failover can lose acknowledged writes',
    'set synchronous_standby_names and keep synchronous_commit on, or accept that loss', ''
WHERE (current_setting('synchronous_standby_names') = '' OR current_setting('synchronous_commit') IN ('off', 'local'))
  AND EXISTS (SELECT 1 FROM pg_stat_replication r
      WHERE NOT EXISTS (SELECT 1 FROM pg_replication_slots s WHERE s.active_pid = r.pid AND s.slot_type = 'logical'))
UNION ALL
SELECT 'fault', 'synchronous_standby_names is set and no standby is connected, so commits wait indefinitely',
    'start the standby, or clear the setting to run without one', ''
WHERE current_setting('synchronous_standby_names') <> '' AND current_setting('synchronous_commit') NOT IN ('off', 'local')
  AND NOT pg_is_in_recovery() AND NOT EXISTS (SELECT 1 FROM pg_stat_replication)

-- name: snapshots
-- Reports what keeps VACUUM from removing dead rows. A snapshot affects only its own database. A
-- transaction that has written affects every database.
SELECT 'warning', format('the transaction of process %s has blocked VACUUM for %s', pid, date_trunc('second', now() - xact_start)),
    'end it if it is not needed, and set idle_in_transaction_session_timeout', format('SELECT pg_terminate_backend(%s);', pid)
FROM pg_stat_activity
WHERE xact_start < now() - interval '5 minutes' AND backend_type = 'client backend'
  AND (backend_xid IS NOT NULL OR backend_xmin IS NOT NULL AND datname = current_database())
UNION ALL
SELECT 'warning', format('prepared transaction %L has blocked VACUUM for %s', gid, date_trunc('second', now() - prepared)),
    format('have its coordinator finish it, or roll it back in database %I', database), format('ROLLBACK PREPARED %L;', gid)
FROM pg_prepared_xacts WHERE prepared < now() - interval '5 minutes'
UNION ALL
SELECT 'warning', format('replication slot %s is inactive and retains WAL or dead rows', slot_name),
    'start its consumer, or drop the slot if it is not needed', format('SELECT pg_drop_replication_slot(%L);', slot_name)
FROM pg_replication_slots WHERE NOT active AND (restart_lsn IS NOT NULL OR xmin IS NOT NULL)
UNION ALL
SELECT 'warning', format('a standby has blocked VACUUM for %s transactions', max(age(horizon))),
    'end the long query on the standby, or turn hot_standby_feedback off', ''
FROM (SELECT xmin FROM pg_replication_slots WHERE active UNION ALL SELECT backend_xmin FROM pg_stat_replication) s (horizon)
HAVING max(age(horizon)) > 1000000
UNION ALL
SELECT 'skipped', 'this role cannot see the age of other roles'' transactions', 'grant pg_read_all_stats',
    format('GRANT pg_read_all_stats TO %I;', current_user)
WHERE NOT pg_has_role('pg_read_all_stats', 'USAGE')

-- name: writability
-- Reports a database that rejects this session's writes.
SELECT 'fault', 'the database is a read-only standby', 'connect to the primary, or promote this standby', ''
WHERE pg_is_in_recovery()
UNION ALL
SELECT 'fault', 'default_transaction_read_only is on',
    format('if this is the primary, turn it off (source of the current value: %s)', source),
    CASE WHEN source <> 'client' THEN format('ALTER ROLE %I IN DATABASE %I SET %s = off;', session_user, current_database(), name) END
FROM pg_settings WHERE name = 'default_transaction_read_only' AND setting = 'on'
