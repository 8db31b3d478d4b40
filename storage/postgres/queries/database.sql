-- Statements about the database itself, and fragments that many features use.

-- name: now
-- Returns the database clock.
SELECT clock_timestamp()

-- name: notify
-- Sends :payload to all replicas. One notification covers many queues, because NOTIFY takes a
-- database-wide lock at commit.
SELECT pg_notify('queuebox', :payload::text)

-- name: writable
-- Tests whether a write could commit, without writing. The first column is true if the
-- session is read-only. The second is true if commits need a synchronous standby and none is
-- connected. The third is true if a statement of this program is two seconds old and waits for a
-- standby, perhaps only since a moment ago. Counting the rows of pg_stat_replication requires no
-- privilege, and a role sees the waits of its own sessions.
SELECT current_setting('transaction_read_only')::boolean,
    CASE WHEN current_setting('synchronous_standby_names') = '' OR current_setting('synchronous_commit') IN ('off', 'local')
        THEN false ELSE NOT EXISTS (SELECT FROM pg_catalog.pg_stat_replication) END,
    CASE WHEN current_setting('synchronous_standby_names') = '' THEN false
        ELSE EXISTS (
            SELECT FROM pg_catalog.pg_stat_get_activity(NULL) a
            WHERE a.wait_event = 'SyncRep' AND a.application_name = current_setting('application_name')
              AND a.query_start < now() - interval '2 seconds') END

-- name: await_standby
-- Makes the transaction's commit wait for the synchronous standby, if one is configured (E10). The
-- standby then has everything that the transaction read.
--
-- A retried request needs this when it finds its work already done. The first attempt's commit may
-- exist only on the primary, because a cancellation or restart ends the wait for the standby.
--
-- A commit waits only if the transaction has an id and has written WAL (RecordTransactionCommit in
-- xact.c). A logical message provides both without locking a row. The exception rolls the message
-- back, so logical decoding never delivers it.
DO LANGUAGE plpgsql $await$
BEGIN
    IF current_setting('synchronous_standby_names') <> '' THEN
        PERFORM pg_catalog.pg_logical_emit_message(true, '', ''::text);
        RAISE raise_exception;
    END IF;
EXCEPTION WHEN raise_exception THEN
    NULL;
END
$await$

-- name: vacuum_due
-- Returns dead and live tuple counts for those :tables that this role may vacuum, as owner or with
-- the MAINTAIN privilege. The other columns are:
--   - horizon: the oldest transaction that any session can still see. Until it advances, another
--     VACUUM would remove nothing. It is widened from 32 bits using the newest transaction id,
--     because age() would read that id at a slightly later time.
--   - snapshot_age: the age in seconds of the transaction that holds back the horizon. It is 0 if
--     there is none and -1 if unknown, as for a replication slot.
--   - sees_all_sessions: whether this role has pg_read_all_stats, which it needs to see the
--     sessions of other roles.
--   - stats_are_current: whether statistics reflect a VACUUM as soon as it ends.
WITH oldest AS MATERIALIZED (
    SELECT h.xmin::text::bigint AS xmin, h.since FROM (
        SELECT a.backend_xmin AS xmin, a.xact_start AS since FROM pg_stat_activity a
            WHERE a.backend_xmin IS NOT NULL AND a.pid <> pg_backend_pid() AND a.backend_type <> 'autovacuum worker'
              AND (a.datname = current_database() OR a.datname IS NULL)
        UNION ALL
        SELECT r.xmin, NULL FROM pg_replication_slots r WHERE r.xmin IS NOT NULL
        UNION ALL
        SELECT p.transaction, p.prepared FROM pg_prepared_xacts p
    ) h
    ORDER BY age(h.xmin) DESC, h.since LIMIT 1
),
newest AS MATERIALIZED (SELECT pg_snapshot_xmax(pg_current_snapshot())::text::bigint AS xid)
SELECT c.relname::text AS name, coalesce(s.n_dead_tup, 0) AS dead, coalesce(s.n_live_tup, 0) AS live,
    w.xid - coalesce((SELECT ((w.xid - o.xmin + 2147483648) & 4294967295) - 2147483648 FROM oldest o), 0) AS horizon,
    coalesce((SELECT CASE WHEN since IS NULL THEN -1 ELSE greatest(extract(epoch FROM now() - since), 0)::float8 END
        FROM oldest), 0) AS snapshot_age,
    pg_has_role('pg_read_all_stats', 'USAGE') AS sees_all_sessions,
    current_setting('server_version_num')::integer >= 150000 AS stats_are_current
FROM newest w CROSS JOIN pg_class c
JOIN pg_namespace n ON n.oid = c.relnamespace
LEFT JOIN pg_stat_user_tables s ON s.relid = c.oid
WHERE n.nspname = 'queuebox' AND c.relname = ANY (:tables::text[])
  AND (pg_has_role(c.relowner, 'USAGE')
      OR CASE WHEN current_setting('server_version_num')::integer >= 170000
          THEN has_table_privilege(c.oid, 'MAINTAIN') ELSE false END)

-- part: join_position table row
-- Joins the table whose alias is the first argument to a row, by queue id and position.
-- After VACUUM of a drained table, the planner expects no rows until the next ANALYZE. With a plain
-- equality on the key's first column, it would then scan the whole index. Writing that condition
-- with ANY forces one index lookup per row, so every join by primary key has this form. It needs the
-- whole key to come from one row; otherwise, use a LATERAL subquery with LIMIT or FOR UPDATE.
{{$table}}.queue_id = ANY (ARRAY[{{$row}}.queue_id]) AND {{$table}}.position = {{$row}}.position

-- part: join_message row
-- Joins message m by primary key to the row whose alias is the argument.
{{join_position "m" $row}}

-- part: join_xid table row
-- Like join_position, for the tables incoming and marked.
{{$table}}.xid = ANY (ARRAY[{{$row}}.xid::xid8]) AND {{$table}}.seq = {{$row}}.seq
