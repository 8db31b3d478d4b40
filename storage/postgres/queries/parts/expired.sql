-- The FROM and WHERE clauses that select the expired rows (alias m) of queue q. The template
-- argument is the kind of row; the default is completed messages. A dead retention of 0 keeps
-- messages forever. Settlement history is kept for at least ten minutes (S5).
{{if eq . "history" -}}
FROM queuebox.settlement m
        WHERE m.queue_id = q.queue_id AND m.settle_time > '-infinity'
          AND m.settle_time <= statement_timestamp() - greatest(q.completed_retention_us, 600000000) * interval '1 microsecond'
{{- else if eq . "dead" -}}
FROM queuebox.dead m
        WHERE m.queue_id = q.queue_id AND m.state = 4 AND q.dead_retention_us > 0
          AND m.finish_time <= statement_timestamp() - q.dead_retention_us * interval '1 microsecond'
{{- else if eq . "cancelled" -}}
FROM queuebox.dead m
        WHERE m.queue_id = q.queue_id AND m.state = 5
          AND m.finish_time <= statement_timestamp() - q.completed_retention_us * interval '1 microsecond'
{{- else -}}
FROM queuebox.completed m
        WHERE m.queue_id = q.queue_id AND m.finish_time > '-infinity'
          AND m.finish_time <= statement_timestamp() - q.completed_retention_us * interval '1 microsecond'
{{- end}}
