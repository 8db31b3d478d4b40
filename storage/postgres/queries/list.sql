-- ListMessages. The find statements return candidates, and message_list fetches them. Go decides
-- which of them match, so a condition here may accept too much, but never too little. See
-- core.Lister and core.Prefilter.

-- part: prefilter key
-- The conditions on message m that all tables share. The argument is its ordering key. A payload of
-- more than 4096 bytes is left to Go, which limits the bytes that one page reads. :patterns holds a
-- LIKE pattern for each word.
(:attributes::jsonb IS NULL OR m.attributes @> :attributes::jsonb)
AND (:reason_codes::text[] IS NULL OR m.reason_code = ANY (:reason_codes::text[]))
AND (:group_key::text IS NULL OR m.group_key = :group_key::text COLLATE "C")
AND (:in_flow::text IS NULL OR strpos(m.flow, :in_flow::text) > 0)
AND (:error_contains::text IS NULL OR strpos(m.last_error, :error_contains::text) > 0)
AND (:worker_id::text IS NULL OR m.worker_id = :worker_id::text)
AND (:min_create_time::timestamptz IS NULL OR m.create_time >= :min_create_time::timestamptz)
AND (:max_create_time::timestamptz IS NULL OR m.create_time < :max_create_time::timestamptz)
AND (:payload_contains::bytea IS NULL OR m.payload_bytes > 4096
    OR position(:payload_contains::bytea IN {{payload_of "m"}}) > 0)
AND (:patterns::text[] IS NULL OR (:search_payload::boolean AND m.payload_bytes > 4096)
    OR lower(concat_ws(' ', m.idempotency_key, {{$key}}, m.group_key, m.last_error, m.attributes,
        CASE WHEN :search_payload::boolean THEN encode({{payload_of "m"}}, 'escape') END) COLLATE "C")
        LIKE ALL (:patterns::text[]))

-- part: prefilter_finished
{{prefilter "m.ordering_key"}}
AND (:key::text IS NULL OR m.ordering_key = :key::text COLLATE "C")
AND (:min_finish_time::timestamptz IS NULL OR m.finish_time >= :min_finish_time::timestamptz)
AND (:max_finish_time::timestamptz IS NULL OR m.finish_time < :max_finish_time::timestamptz)

-- part: prefilter_dead
m.state = ANY (:dead_states::smallint[])
AND (:dead_reasons::smallint[] IS NULL OR m.dead_reason = ANY (:dead_reasons::smallint[]))
AND {{prefilter_finished}}

-- part: prefilter_live
-- A settlement mark replaces several columns (E12), so every marked message is a candidate.
m.state = {{state.settling}} OR ({{prefilter (key_name "m")}}
AND (:key::text IS NULL OR m.key_id = (
    SELECT k.key_id FROM queuebox.ordering_key k WHERE k.queue_id = :queue_id::bigint AND k.name = :key::text COLLATE "C"))
AND (:statuses::integer >> CASE
    WHEN {{is_blocked}} THEN {{status.blocked}}
    WHEN m.state = {{state.processing}} AND m.lease_end > (SELECT clock_timestamp()) THEN {{status.running}}
    WHEN m.state = {{state.processing}} THEN {{status.lease_expired}}
    WHEN m.ready_time <> m.create_time AND m.ready_time > (SELECT clock_timestamp())
        THEN CASE WHEN m.attempt > 0 THEN {{status.retrying}} ELSE {{status.scheduled}} END
    ELSE {{status.ready}} END) & 1 = 1)

-- part: candidate_bytes table
-- core.Candidate.Bytes for message m of the table.
m.payload_bytes::bigint
{{- if ne $table "completed"}} + coalesce(octet_length(m.checkpoint_data), 0){{end}}
{{- if eq $table "completed"}} + coalesce(octet_length(m.result), 0){{end}}
{{- if eq $table "message"}} + coalesce(octet_length(m.mark_result), 0){{end}}

-- part: find_in table direction earlier
-- One row with the candidates among the first :rows rows of the table, and the position of the last
-- of those rows if more may follow. The scan also ends where the earlier ones did. The conditions
-- that refer to no row are evaluated once, and skip a table that has none of the statuses.
SELECT CASE WHEN count(*) = :rows::bigint THEN {{if eq $direction "ASC"}}max{{else}}min{{end}}(s.position) END AS last,
    array_agg(s.position) FILTER (WHERE s.bytes IS NOT NULL) AS positions,
    array_agg(s.bytes) FILTER (WHERE s.bytes IS NOT NULL) AS sizes
FROM (
    SELECT m.position, CASE WHEN
        {{if eq $table "message"}}{{prefilter_live}}{{else if eq $table "dead"}}{{prefilter_dead}}{{else}}{{prefilter_finished}}{{end}}
        THEN {{candidate_bytes $table}} END AS bytes
    FROM queuebox.{{$table}} m
    WHERE m.queue_id = :queue_id::bigint
{{- if eq $direction "ASC"}}
      AND m.position > :after::bigint AND m.position < least(:before::bigint{{$earlier}})
{{- else}}
      AND m.position > greatest(:after::bigint{{$earlier}}) AND m.position < :before::bigint
{{- end}}
{{- if eq $table "message"}}
      AND :unfinished::boolean
{{- else if eq $table "completed"}}
      AND (:statuses::integer >> {{status.completed}}) & 1 = 1
{{- else}}
      AND (SELECT true FROM unnest(:dead_states::smallint[]) AS w (state) CROSS JOIN LATERAL (
          SELECT 1 FROM queuebox.dead x WHERE x.queue_id = :queue_id::bigint AND x.state = w.state AND x.finish_time > '-infinity'
          ORDER BY x.finish_time DESC LIMIT 1
      ) newest LIMIT 1)
{{- end}}
    ORDER BY m.position {{$direction}} LIMIT :rows::bigint
) s

-- part: find direction first third
-- Searches the three tables on one snapshot, so that a message that moves between them is not
-- missed. The table whose rows usually come first is searched first, to shorten the other scans.
-- If only finished messages are wanted, the live ones that qualify are all in the small table marked.
WITH a AS MATERIALIZED ({{find_in $first $direction}}),
b AS MATERIALIZED ({{find_in "dead" $direction ", (SELECT a.last FROM a)"}}),
c AS ({{find_in $third $direction ", (SELECT a.last FROM a), (SELECT b.last FROM b)"}})
SELECT * FROM a UNION ALL SELECT * FROM b UNION ALL SELECT * FROM c
UNION ALL
SELECT NULL, array_agg(k.position), array_agg(m.bytes)
FROM (
    SELECT k.position FROM queuebox.marked k
    WHERE NOT :unfinished::boolean AND k.queue_id = :queue_id::bigint
      AND k.position > :after::bigint AND k.position < :before::bigint
    ORDER BY k.xid, k.seq
) k
CROSS JOIN LATERAL (
    SELECT {{candidate_bytes "message"}} AS bytes FROM queuebox.message m
    WHERE m.queue_id = :queue_id::bigint AND m.position = k.position LIMIT 1
) m

-- name: message_find
-- Returns the candidates between the positions :after and :before, starting at :before.
-- Indexes: message_pkey, completed_pkey, dead_pkey, dead_finish, marked_pkey.
{{find "DESC" "message" "completed"}}

-- name: message_find_oldest
-- Like message_find, starting at :after.
-- Indexes: message_pkey, completed_pkey, dead_pkey, dead_finish, marked_pkey.
{{find "ASC" "completed" "message"}}

-- name: message_find_by_id
-- Returns the messages at :positions as candidates.
-- Indexes: message_pkey, completed_pkey, dead_pkey.
SELECT NULL::bigint AS last, array_agg(u.position) AS positions, array_agg(s.bytes) AS sizes
FROM unnest(:positions::bigint[]) AS u (position)
CROSS JOIN LATERAL (
    SELECT {{candidate_bytes "message"}} AS bytes FROM queuebox.message m
    WHERE m.queue_id = :queue_id::bigint AND m.position = u.position
    UNION ALL
    SELECT {{candidate_bytes "completed"}} FROM queuebox.completed m
    WHERE m.queue_id = :queue_id::bigint AND m.position = u.position
    UNION ALL
    SELECT {{candidate_bytes "dead"}} FROM queuebox.dead m
    WHERE m.queue_id = :queue_id::bigint AND m.position = u.position
    LIMIT 1
) s

-- name: message_list
-- Returns the live or retained messages at :positions, as message_get does. With :with_preview, it
-- reads only the start of each payload. PostgreSQL then decompresses no more than that. A dead
-- message that is still in the message table is a head with a settlement mark (E12).
-- Indexes: message_pkey, completed_pkey, dead_pkey, ordering_key_name_key.
SELECT {{message_columns ":with_payload::boolean" ":with_payload"}},
    CASE WHEN :with_preview::boolean THEN substring({{payload_of "s"}} FROM 1 FOR {{preview_bytes}}) END AS preview,
    CASE WHEN :with_payload AND s.state = {{state.dead}} AND s.ordering_key IS NOT NULL THEN coalesce(
        (SELECT true FROM queuebox.message x WHERE x.queue_id = s.queue_id AND x.position = s.position),
        (SELECT k.blocked_by = s.position FROM queuebox.ordering_key k WHERE k.queue_id = s.queue_id AND k.name = s.ordering_key),
        false) ELSE false END AS blocks_key,
    (SELECT clock_timestamp()) AS now
FROM unnest(:positions::bigint[]) AS u (position)
CROSS JOIN LATERAL (
    {{message_at "u.position"}}
    LIMIT 1
) s
