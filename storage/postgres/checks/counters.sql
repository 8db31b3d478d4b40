-- Returns a name and a repair statement for each counter that is behind the stored ids (I5).
--
-- A repair cannot lower a sequence. Repairs run one at a time, and each first checks that the
-- sequence is still behind. The new value leaves a gap that concurrent calls to nextval cannot
-- cross between that check and setval.
--
-- Indexes: primary keys, with a few lookups per queue. The short-lived rows of incoming and marked
-- are read in full.
WITH counter AS MATERIALIZED (
    SELECT sequencename::text AS name, format('%I.%I', schemaname, sequencename) AS qualified,
        coalesce(last_value, 0) + increment_by AS next
    FROM pg_sequences WHERE schemaname = 'queuebox'
),
behind AS MATERIALIZED (
    SELECT c.qualified, c.next, CASE c.name
        WHEN 'message_position' THEN (SELECT max(greatest(
            (SELECT max(position) FROM queuebox.message WHERE queue_id = q.queue_id AND position >= c.next),
            (SELECT max(position) FROM queuebox.completed WHERE queue_id = q.queue_id AND position >= c.next),
            (SELECT max(position) FROM queuebox.dead WHERE queue_id = q.queue_id AND position >= c.next)
        )) FROM queuebox.queue q)
        WHEN 'ordering_key_key_id_seq' THEN (SELECT max(key_id) FROM queuebox.ordering_key WHERE key_id >= c.next)
        WHEN 'claim_slot_seq_seq' THEN (SELECT max(greatest(
            (SELECT max(seq) FROM queuebox.claim_slot WHERE queue_id = q.queue_id AND seq >= c.next),
            (SELECT slot_from FROM queuebox.claim_rate WHERE queue_id = q.queue_id ORDER BY seq DESC LIMIT 1)
        )) FROM queuebox.claim_limit q)
        WHEN 'claim_rate_seq_seq' THEN (SELECT max(
            (SELECT max(seq) FROM queuebox.claim_rate WHERE queue_id = q.queue_id)
        ) FROM queuebox.claim_limit q)
        WHEN 'incoming_seq_seq' THEN (SELECT max(seq) FROM queuebox.incoming)
        WHEN 'marked_seq_seq' THEN (SELECT max(seq) FROM queuebox.marked)
        END AS used
    FROM counter c
    WHERE has_sequence_privilege(c.qualified, 'USAGE, SELECT')
)
SELECT qualified, format('SELECT setval(%1$L, %2$s) FROM pg_advisory_xact_lock(74207420, 1) WHERE nextval(%1$L) <= %3$s;',
    qualified, used / 2 * 2 + 1000000, used)
FROM behind WHERE used >= next
UNION ALL
-- Rows of the incoming table are ingested in the order of their xid column. A row copied from
-- another cluster can have an xid so high that newer rows would overtake it. Such a row is
-- recognized by an xid above its xmin, the id of the transaction that copied it. The repair sets
-- xid to xmin. The seq column still orders rows with equal xids.
-- The arithmetic converts the 32-bit xmin to the nearest 64-bit transaction id.
SELECT 'queuebox.incoming.xid',
    format('UPDATE queuebox.incoming SET xid = %1$s WHERE xid > %1$s;',
        format('(%1$s - ((%1$s - xmin::text::bigint) & 4294967295))::text::xid8', x.top))
FROM (SELECT pg_snapshot_xmax(pg_current_snapshot())::text::bigint + 2147483648 AS top) x
WHERE EXISTS (SELECT 1 FROM queuebox.incoming WHERE xid::text::bigint > x.top - ((x.top - xmin::text::bigint) & 4294967295))
