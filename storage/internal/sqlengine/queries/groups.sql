-- Groups. A group's state is in a row of ordering_key, and its members name it in group_key. The
-- index message_group holds them by waits_for, and within that in this order:
--
--   nothing  the admitted members: those that are pending have wait_rank 0, and are in id order
--   slot     the waiting members, in order of admission (G2)
--   time     the deferred members, by ready time
--
-- A transaction changes members first and locks their group afterwards, so the holder of that lock
-- may find members that another transaction is changing. A dirty read that shows such a change is
-- harmless: the row cannot be locked, and the other transaction examines the group next. If that
-- rolls back instead, a member that the read has missed waits for the scan of all keys.

-- part: is_group name
-- True if the name of a row of ordering_key is that of a group.
{{$name}} >= {{one_byte_name "1d"}} AND {{$name}} < {{one_byte_name "1e"}}

-- part: members waits access
-- The FROM and WHERE clauses for the members m of group k that wait for the given thing.
FROM queuebox.message AS m {{seek "message_group" $access}}
        WHERE m.queue_id = k.queue_id AND m.waits_for = {{$waits}} AND m.wait_name = SUBSTRING(k.name, 2, 255)

-- part: named_members waits
-- Like members, for the group :name of queue :queue_id.
FROM queuebox.message AS m {{seek "message_group" "dirty"}}
WHERE m.queue_id = :queue_id AND m.waits_for = {{$waits}} AND m.wait_name = COALESCE(:name, {{no_name}})

-- part: member_columns
m.id, m.neg_priority, m.create_time, m.ready_time

-- name: group_status
-- Returns the listed groups with the database time and the limits of their queues, and which kinds
-- of member they have.
SELECT k.key_id, k.queue_id, k.name, {{now}} AS now, k.admitted, k.tokens, k.unclaimed, k.token_time, k.wake_time,
    COALESCE(q.group_max_in_flight, 0) AS max_in_flight, COALESCE(q.group_max_claims_per_second, 0) AS max_claims_per_second,
    CASE WHEN q.group_overrides IS NULL THEN 0 ELSE 1 END AS has_overrides,
    CASE WHEN EXISTS (SELECT 1 {{members waits.slot "dirty"}}) THEN 1 ELSE 0 END AS has_waiting,
    CASE WHEN EXISTS (SELECT 1 {{members waits.time "dirty"}}) THEN 1 ELSE 0 END AS has_deferred
FROM {{list "key_id bigint"}}
{{join}} queuebox.ordering_key AS k {{seek "ordering_key_pk" "dirty"}} ON k.key_id = j.key_id
{{left_join}} queuebox.queue AS q {{seek "queue_pk" "dirty"}} ON q.queue_id = k.queue_id

-- part: recount access
SELECT k.key_id, CASE WHEN j.whole = 0 AND EXISTS (SELECT 1 {{members waits.nothing "dirty"}}) THEN 0
    ELSE k.admitted - (SELECT COUNT(*) {{members waits.nothing $access}}) END AS surplus
FROM {{list "key_id bigint, whole int"}}
{{join}} queuebox.ordering_key AS k {{seek "ordering_key_pk" "dirty"}} ON k.key_id = j.key_id

-- name: group_recount
-- Returns by how much the stored number of admitted members exceeds the true one, for each listed
-- group. Unless whole is 1, it returns 0 for a group that has any. The count must not be dirty: the
-- transaction that is finishing a member subtracts it later.
{{recount "snapshot"}}

-- name: group_verify
-- Like group_recount, for locked groups. It must not wait for the transaction that is finishing a
-- member, which needs the group next.
{{recount "no_wait"}}

-- name: group_unclaimed
-- Counts the admitted members of a group that are pending.
SELECT COUNT(*) AS unclaimed
{{named_members waits.nothing}}
  AND m.wait_rank = 0 AND m.state = {{state.pending}}

-- name: group_ready
-- Returns the last :limit admitted members of a group that are pending.
SELECT {{top ":limit"}} {{member_columns}}
{{named_members waits.nothing}}
  AND m.wait_rank = 0 AND m.state = {{state.pending}}
ORDER BY m.wait_time DESC, m.id DESC {{limit ":limit"}}

-- name: group_waiting
-- Returns the first :limit waiting members of a group.
SELECT {{top ":limit"}} {{member_columns}}
{{named_members waits.slot}}
ORDER BY m.wait_rank, m.wait_time, m.id {{limit ":limit"}}

-- name: group_due
-- Returns the first :limit deferred members of a group that are due at :now.
SELECT {{top ":limit"}} {{member_columns}}
{{named_members waits.time}}
  AND m.wait_rank = 0 AND m.wait_time <= :now
ORDER BY m.wait_time, m.id {{limit ":limit"}}

-- name: group_next
-- Returns the first deferred member of a group that is not due at :now.
SELECT {{top 1}} {{member_columns}}
{{named_members waits.time}}
  AND m.wait_rank = 0 AND m.wait_time > :now
ORDER BY m.wait_time, m.id {{limit 1}}

-- name: group_wait
-- Makes members wait for a slot that this transaction has just made ready or delayed.
UPDATE m
SET m.waits_for = CASE WHEN m.stage = {{stage.delayed}} THEN {{waits.time}} ELSE {{waits.slot}} END,
    m.stage = {{stage.parked}}
FROM {{list "id bigint"}}
{{join}} queuebox.message AS m {{seek "message_pk" "write"}} ON m.id = j.id

-- name: group_move
-- Admits the listed members, or makes them wait. The caller has locked the rows.
UPDATE m
SET m.stage = j.stage, m.waits_for = j.waits_for, m.ready_time = j.ready_time
FROM {{list "id bigint, stage int, waits_for int, ready_time time"}}
{{join}} queuebox.message AS m {{seek "message_pk" "write"}} ON m.id = j.id

-- name: group_save
-- Stores the state of the listed groups. The caller has locked them.
UPDATE k
SET k.admitted = j.admitted, k.tokens = j.tokens, k.unclaimed = j.unclaimed,
    k.token_time = j.token_time, k.wake_time = j.wake_time
FROM {{list "key_id bigint, admitted bigint, tokens float, unclaimed bigint, token_time time, wake_time time"}}
{{join}} queuebox.ordering_key AS k {{seek "ordering_key_pk" "write"}} ON k.key_id = j.key_id

-- name: groups_largest
-- Returns a queue's :limit largest groups. Takes no locks.
SELECT {{top ":limit"}} s.name, s.admitted, s.waiting
FROM (
    SELECT k.name, k.admitted, (SELECT COUNT(*) {{members waits.slot "dirty"}}) AS waiting
    FROM queuebox.ordering_key AS k {{scan "ordering_key_name" "dirty"}}
    WHERE k.queue_id = :queue_id AND {{is_group "k.name"}}
) AS s
WHERE s.admitted + s.waiting > 0
ORDER BY s.admitted + s.waiting DESC, s.name {{limit ":limit"}}
