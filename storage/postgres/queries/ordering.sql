-- Chooses the head of each ordering key, and repairs and removes keys.

-- part: key_name row
-- The name of the ordering key of a live message, or NULL if it has none.
(SELECT k.name FROM queuebox.ordering_key k WHERE k.key_id = {{$row}}.key_id)

-- part: of_key key
-- True if message m has the given key. The bound skips the index entries of finished messages.
m.key_id = {{$key}}.key_id AND m.position >= {{$key}}.first_position

-- part: is_head row
-- True if the message is not parked. With a key_id, it is then in the index message_head.
{{$row}}.stage <> {{stage.parked}}

-- part: in_line
-- True if message m is parked. With a key_id, it is then in the index message_parked.
m.stage = {{stage.parked}}

-- part: unpark now
-- Assigns the stage and ready time of message m, which stops being parked at the given time. It
-- stays delayed only if its ready time is after both that time and its create time. The second
-- condition avoids a false delay after the clock is set back (D20).
stage = {{pending_stage "m" (print "m.ready_time > greatest(m.create_time, " $now ")")}},
        ready_time = greatest(CASE WHEN m.ready_time > m.create_time THEN m.ready_time END, {{$now}})

-- part: key_is_blocked key
-- True if a dead message blocks the ordering key (O7).
CASE WHEN {{$key}}.blocked_by IS NULL THEN false ELSE coalesce(
    (SELECT q.ordering_mode = {{ordering.block_on_dead}} FROM queuebox.queue q WHERE q.queue_id = {{$key}}.queue_id)
    AND (SELECT d.state = {{state.dead}} FROM queuebox.dead d
        WHERE d.queue_id = {{$key}}.queue_id AND d.position = {{$key}}.blocked_by),
    false) END

-- part: key_is_used
-- True if key k has a live message or is blocked. PostgreSQL 18 can evaluate EXISTS under OR by
-- reading all messages.
(SELECT true FROM queuebox.message m WHERE m.key_id = k.key_id AND {{is_head "m"}} LIMIT 1) IS NOT NULL
    OR (SELECT true FROM queuebox.message m WHERE m.key_id = k.key_id AND {{in_line}} LIMIT 1) IS NOT NULL
    OR {{key_is_blocked "k"}}

-- part: block_keys is_dead
-- In a BLOCK_ON_DEAD queue, dead-lettering the head of an ordering key blocks the key's later
-- messages (O7). These CTEs do so for the rows r of the CTE "removed" that satisfy the argument.
-- The caller has locked the keys. If two messages of a key are dead, blocked_by records the later.
-- The wake time makes SweepKeys notice if the ordering mode is being changed concurrently.
blocking AS MATERIALIZED (
    SELECT k.tid, r.position
    FROM removed r CROSS JOIN LATERAL (
        SELECT k.ctid AS tid FROM queuebox.ordering_key k WHERE k.key_id = r.key_id LIMIT 1
    ) k
    WHERE {{$is_dead}} AND r.key_id IS NOT NULL AND {{is_head "r"}}
      AND (SELECT q.ordering_mode = {{ordering.block_on_dead}} FROM queuebox.queue q WHERE q.queue_id = r.queue_id)
),
blocked AS (
    UPDATE queuebox.ordering_key k
    SET blocked_by = greatest(k.blocked_by, b.position), wake_time = clock_timestamp()
    FROM blocking b
    WHERE k.ctid = b.tid
)

-- name: promote
-- Gives each ordering key that this transaction has locked (see lock_keys) its correct head, which
-- is the one message of the key that can be claimed. Returns the queues in which a head changed.
-- Runs as a separate statement after all other changes to those keys. A head that is a member
-- of a group must then wait for a slot.
--
-- The first parked message becomes the head if the key has none or if it precedes the current head
-- (O5, O7). A head that is leased, settling or locked is never replaced (O1, O2). No message behind
-- a blocking dead message is promoted. blocked_by is cleared if the dead message is gone or the
-- queue no longer blocks on dead messages.
--
-- If the message that should replace the head is locked, the current head is parked anyway so that
-- it cannot be delivered out of order (O5). The key then has no head. A key whose head remains wrong
-- gets a wake time for SweepKeys (O9): now if a row was locked, or else the end of the head's lease,
-- but at most core.HeadWait from now.
--
-- Indexes: ordering_key_pkey, message_head, message_parked, message_pkey, queue_pkey, dead_pkey.
WITH clock AS MATERIALIZED (SELECT clock_timestamp() AS now),
keys AS MATERIALIZED (
    SELECT k.tid, k.key_id, k.queue_id, k.blocked_by, k.blocked,
        (SELECT m.position FROM queuebox.message m WHERE {{of_key "k"}} AND {{is_head "m"}} LIMIT 1) AS head,
        (SELECT m.position FROM queuebox.message m WHERE {{of_key "k"}} AND {{in_line}}
            ORDER BY m.position LIMIT 1) AS next
    FROM unnest({{locked_key_ids}}) AS u (key_id)
    CROSS JOIN LATERAL (
        SELECT k.ctid AS tid, k.key_id, k.queue_id, k.blocked_by, k.first_position,
            {{key_is_blocked "k"}} AS blocked
        FROM queuebox.ordering_key k
        WHERE k.key_id = u.key_id
        LIMIT 1
    ) k
),
-- Lock the message that should become each ordering key's head. tid is NULL if another transaction
-- has locked that message.
successors AS MATERIALIZED (
    SELECT s.key_id, s.queue_id, s.head, (
        SELECT m.ctid FROM queuebox.message m
        WHERE m.queue_id = s.queue_id AND m.position = s.next
        FOR UPDATE SKIP LOCKED
    ) AS tid
    FROM keys s
    WHERE s.next IS NOT NULL AND (s.head IS NULL OR s.next < s.head) AND (NOT s.blocked OR s.next < s.blocked_by)
),
-- Lock the unleased heads that must be replaced. The conditions are in the locking subquery so that
-- PostgreSQL rechecks them after a concurrent claim.
heads AS MATERIALIZED (
    SELECT m.tid, m.stage, n.head, n.tid AS next
    FROM successors n CROSS JOIN LATERAL (
        SELECT m.ctid AS tid, m.stage FROM queuebox.message m
        WHERE m.queue_id = n.queue_id AND m.position = n.head
          AND (m.state = {{state.pending}} OR (m.state = {{state.processing}} AND m.lease_end <= clock_timestamp()))
        FOR UPDATE SKIP LOCKED
    ) m
    WHERE n.head IS NOT NULL
),
-- An expired claim's token is replaced, so that the claim stays lost if the clock is set back (D20).
demoted AS (
    UPDATE queuebox.message m
    SET stage = {{stage.parked}},
        ready_time = CASE WHEN m.stage IN ({{stage.ready}}, {{stage.waiting}}) THEN m.create_time ELSE m.ready_time END,
        token = CASE WHEN m.state = {{state.processing}} THEN gen_random_uuid() ELSE m.token END
    FROM heads h
    WHERE m.ctid = h.tid
    RETURNING h.next, h.stage AS old_stage, {{moved_columns}}
),
-- Reading from the "demoted" CTE ensures that the old head is parked before the new one is
-- promoted.
promoted AS (
    UPDATE queuebox.message m
    SET {{unpark "clock.now"}}
    FROM (
        SELECT n.tid FROM successors n WHERE n.head IS NULL
        UNION ALL
        SELECT b.next FROM demoted b
    ) p, clock
    WHERE m.ctid = p.tid
    RETURNING m.key_id, {{moved_columns}}
),
postponed AS MATERIALIZED (
    SELECT n.key_id, greatest(clock.now, (
        SELECT CASE WHEN m.state = {{state.processing}} THEN least(m.lease_end, clock.now + interval '1 second') END
        FROM queuebox.message m
        WHERE m.queue_id = n.queue_id AND m.position = n.head
    )) AS wake_time
    FROM successors n, clock
    WHERE n.key_id NOT IN (SELECT p.key_id FROM promoted p)
),
updated AS (
    UPDATE queuebox.ordering_key k
    SET blocked_by = CASE WHEN s.blocked THEN k.blocked_by END, wake_time = least(k.wake_time, s.wake_time)
    FROM (
        SELECT s.tid, s.blocked, w.wake_time FROM keys s LEFT JOIN postponed w ON w.key_id = s.key_id
        WHERE (s.blocked_by IS NOT NULL AND NOT s.blocked) OR w.key_id IS NOT NULL
        OFFSET 0
    ) s
    WHERE k.ctid = s.tid
)
-- The "locked" column is true if an ordering key's head could not be changed because another
-- transaction had locked a message. That transaction may be a claim that does not end up leasing
-- the message.
SELECT DISTINCT p.queue_id, false AS locked FROM promoted p WHERE p.group_key IS NULL
UNION ALL
SELECT NULL, false WHERE {{report (moved "demoted" (print "r.old_stage = " stage.ready)) (moved "promoted" "false")}}
UNION ALL
SELECT NULL, true
WHERE EXISTS (SELECT 1 FROM heads h WHERE h.next IS NULL)
   OR EXISTS (
    SELECT 1 FROM successors n
    WHERE n.head IS NOT NULL AND NOT EXISTS (SELECT 1 FROM heads h WHERE h.head = n.head)
      AND (SELECT m.state = {{state.pending}} FROM queuebox.message m WHERE m.queue_id = n.queue_id AND m.position = n.head)
)

-- name: key_advance
-- Raises first_position for the keys of the messages (:queue_ids, :positions) that are completed,
-- if this transaction has locked those keys.
-- Indexes: completed_pkey, ordering_key_name_key, message_head, message_parked.
WITH firsts AS MATERIALIZED (
    SELECT k.tid, coalesce(least(
        (SELECT min(m.position) FROM queuebox.message m WHERE {{of_key "k"}} AND {{is_head "m"}}),
        (SELECT min(m.position) FROM queuebox.message m WHERE {{of_key "k"}} AND {{in_line}})
    ), u.position) AS position
    FROM (SELECT unnest(:queue_ids::bigint[]) AS queue_id, unnest(:positions::bigint[]) AS position) u
    CROSS JOIN LATERAL (
        SELECT c.ordering_key FROM queuebox.completed c WHERE c.queue_id = u.queue_id AND c.position = u.position LIMIT 1
    ) c
    CROSS JOIN LATERAL (
        SELECT k.ctid AS tid, k.key_id, k.first_position FROM queuebox.ordering_key k
        WHERE k.queue_id = u.queue_id AND k.name = c.ordering_key
        LIMIT 1
    ) k
    WHERE k.key_id = ANY ((SELECT {{locked_key_ids}})::bigint[])
)
UPDATE queuebox.ordering_key k
SET first_position = f.position
FROM firsts f
WHERE k.ctid = f.tid AND f.position > k.first_position

-- name: key_scan
-- Scans up to :limit ordering keys in the id ranges [:from_keys, :to_keys) without locks and
-- returns those that need maintenance. The caller rechecks each key under its lock. A key needs
-- maintenance if:
--   - no message uses it;
--   - its blocking message is gone, or the queue no longer blocks on dead messages;
--   - it has no head, or its head is unleased and an earlier message is parked.
--
-- Every group is returned too, for the caller to check with group_read. It is idle if no recent
-- transaction has locked it.
--
-- An unused key is kept if xmin or xmax shows that transaction :since_xid or a later one created or
-- locked it. Frozen and invalid transaction ids count as old. However, an unused key is always
-- returned if checking it took :slow_lookup_us or more. A long-running transaction has then
-- preserved many obsolete index entries for it, and re-creating the key with a new id avoids them.
--
-- If the scan takes :slow_page_us or more, the result also lists the id of every key scanned, so
-- that later scans can skip the gaps between them.
--
-- Indexes: ordering_key_pkey, message_head, message_parked, message_pkey, queue_pkey, dead_pkey.
WITH page AS MATERIALIZED (
    SELECT k.key_id, k.queue_id, k.blocked_by, {{is_group "k"}} AS is_group,
        age(k.xmin) BETWEEN 0 AND n.since OR age(k.xmax) BETWEEN 0 AND n.since AS used
    FROM (
        SELECT pg_snapshot_xmax(pg_current_snapshot())::text::bigint - :since_xid::bigint AS since
    ) n
    CROSS JOIN unnest(:from_keys::bigint[], :to_keys::bigint[]) AS s (from_key, to_key)
    CROSS JOIN LATERAL (
        SELECT k.key_id, k.queue_id, k.blocked_by, k.name, k.xmin, k.xmax
        FROM queuebox.ordering_key k
        WHERE k.key_id >= s.from_key AND k.key_id < s.to_key
        ORDER BY k.key_id
        LIMIT :limit::bigint
    ) k
    LIMIT :limit::bigint
),
seen AS MATERIALIZED (
    SELECT p.key_id, p.queue_id, p.blocked_by, p.used, p.is_group, clock_timestamp() AS began,
        (SELECT m.position FROM queuebox.message m WHERE m.key_id = p.key_id AND {{is_head "m"}} LIMIT 1) AS head,
        (SELECT m.position FROM queuebox.message m WHERE m.key_id = p.key_id AND {{in_line}}
            ORDER BY m.position LIMIT 1) AS next,
        {{key_is_blocked "p"}} AS blocked,
        clock_timestamp() AS ended
    FROM page p
),
work AS MATERIALIZED (
    SELECT s.key_id, s.is_group,
        CASE WHEN s.is_group THEN NOT s.used ELSE s.head IS NULL AND s.next IS NULL AND NOT s.blocked END AS idle
    FROM seen s
    WHERE s.is_group
       OR (s.blocked_by IS NOT NULL AND NOT s.blocked)
       OR (s.head IS NULL AND s.next IS NULL AND NOT s.blocked
            AND (NOT s.used OR s.ended - s.began >= :slow_lookup_us::bigint * interval '1 microsecond'))
       OR (s.next IS NOT NULL AND (NOT s.blocked OR s.next < s.blocked_by) AND CASE
            WHEN s.head IS NULL THEN true
            WHEN s.next > s.head THEN false
            ELSE (SELECT m.state = {{state.pending}} OR (m.state = {{state.processing}} AND m.lease_end <= clock_timestamp())
                FROM queuebox.message m WHERE m.queue_id = s.queue_id AND m.position = s.head) END)
)
SELECT clock_timestamp() AS now, resume.key_id AS resume_after, work.key_id, work.idle,
    pg_snapshot_xmax(pg_current_snapshot())::text::bigint AS next_xid, scanned.newest, scanned.us AS took_us,
    CASE WHEN scanned.us >= :slow_page_us::bigint
        THEN (SELECT array_agg(p.key_id ORDER BY p.key_id) FROM page p) END AS scanned,
    work.is_group
FROM (
    -- The highest key id scanned, and the duration of the scan in microseconds.
    SELECT max(p.key_id) AS newest, (extract(epoch FROM clock_timestamp() - statement_timestamp()) * 1000000)::bigint AS us
    FROM page p
) scanned
LEFT JOIN LATERAL (
    SELECT p.key_id FROM page p WHERE (SELECT count(*) FROM page) >= :limit::bigint ORDER BY p.key_id DESC LIMIT 1
) resume ON true
LEFT JOIN work ON true
ORDER BY work.key_id

-- name: remove_keys
-- Deletes the locked ordering keys (queuebox.keys) that are not in use (see key_is_used).
-- Deletes nothing unless it gets the advisory lock below. A transaction that
-- retries because its ordering key was deleted holds that lock in shared mode, so that the key
-- cannot be deleted again.
-- Indexes: ordering_key_pkey, message_head, message_parked, queue_pkey, dead_pkey.
WITH lock AS MATERIALIZED (SELECT pg_try_advisory_xact_lock(7420742074207424) AS acquired),
idle AS MATERIALIZED (
    SELECT k.tid
    FROM unnest({{locked_key_ids}}) AS u (key_id)
    CROSS JOIN LATERAL (
        SELECT k.ctid AS tid,
            k.replacement IS NOT NULL OR {{key_is_used}} AS needed
        FROM queuebox.ordering_key k
        WHERE k.key_id = u.key_id
        LIMIT 1
    ) k
    WHERE (SELECT l.acquired FROM lock l) AND NOT k.needed
),
deleted AS (
    DELETE FROM queuebox.ordering_key k USING idle i WHERE k.ctid = i.tid RETURNING 1
)
SELECT count(*) FROM deleted
