-- Removes up to $2 rows of the deleted queue $1 from each table listed below. Returns whether it
-- found any.
-- Indexes: primary keys. The incoming table is small and is scanned.
{{define "clear" -}}
{{.}} AS (
    DELETE FROM queuebox.{{.}}
    WHERE ctid = ANY (ARRAY(SELECT t.ctid FROM queuebox.{{.}} t WHERE t.queue_id = $1::bigint LIMIT $2::bigint FOR UPDATE))
    RETURNING 1
)
{{- end -}}
WITH {{template "clear" "incoming"}},
{{template "clear" "message"}},
{{template "clear" "dead"}},
{{template "clear" "completed"}},
{{template "clear" "settlement"}},
{{template "clear" "idempotency_key"}},
{{template "clear" "claim_slot"}},
{{template "clear" "claim_rate"}},
{{template "clear" "claim_limit"}}
SELECT EXISTS (TABLE incoming) OR EXISTS (TABLE message) OR EXISTS (TABLE dead)
    OR EXISTS (TABLE completed) OR EXISTS (TABLE settlement) OR EXISTS (TABLE idempotency_key)
    OR EXISTS (TABLE claim_slot) OR EXISTS (TABLE claim_rate) OR EXISTS (TABLE claim_limit)
