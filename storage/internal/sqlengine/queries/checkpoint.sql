-- Checkpoints and progress. The fragments apply row j of a list to message m.

-- name: renew_checkpoint
-- Variant of renew that also saves checkpoints and progress (CP1). It is separate so that other
-- renewals do not read or write large columns.
{{template "renew" "checkpoint"}}

-- part: renewal_list variant
{{$columns := "queue_id bigint, id bigint, token token, lease_us bigint, max_us bigint, max_attempt_us bigint"}}
{{- if eq $variant "checkpoint"}}{{list (print $columns ", " checkpoint_list)}}{{else}}{{list $columns}}{{end}}

-- part: checkpoint_list
-- The trailing list columns that withCheckpoint writes.
progress long_text, checkpoint_data base64, checkpoint_bytes int, checkpoint_sequence bigint

-- part: checkpoint_is_stale
-- True if the claim has saved a checkpoint with a higher sequence number (CP2). It is unknown, and
-- so selects no WHEN branch, if the row has no checkpoint data or the message never had any.
m.checkpoint_claim = m.token AND m.checkpoint_sequence > j.checkpoint_sequence

-- part: new_checkpoint
CASE WHEN j.checkpoint_bytes IS NULL OR ({{checkpoint_is_stale}}) THEN m.checkpoint_data
        ELSE {{from_base64 "j.checkpoint_data"}} END

-- part: new_progress
CASE WHEN {{as_text "j.progress"}} IS NULL OR ({{checkpoint_is_stale}}) THEN m.progress
        ELSE {{as_text "j.progress"}} END

-- part: new_wire_bytes
-- A delivery carries the checkpoint, so its size counts toward that of the response (C13).
m.wire_bytes + CASE WHEN j.checkpoint_bytes IS NULL OR ({{checkpoint_is_stale}}) THEN 0
        ELSE j.checkpoint_bytes - COALESCE({{byte_length "m.checkpoint_data"}}, 0) END

-- part: save_checkpoint
-- The assignments that save a checkpoint. On MySQL an assignment may see the earlier ones, so each
-- column is assigned after its last use. The sequence number is stored with the claim's token, so a
-- new claim need not reset it.
m.wire_bytes = {{new_wire_bytes}},
    m.progress = {{new_progress}},
    m.checkpoint_data = {{new_checkpoint}},
    m.checkpoint_sequence = CASE WHEN j.checkpoint_bytes IS NULL OR ({{checkpoint_is_stale}})
        THEN m.checkpoint_sequence ELSE j.checkpoint_sequence END,
    m.checkpoint_claim = CASE WHEN j.checkpoint_bytes IS NULL THEN m.checkpoint_claim ELSE m.token END

-- part: requested_checkpoint
-- A checkpoint is returned only with the payload (CP3).
CASE WHEN :payload = 1 THEN m.checkpoint_data END
