# Run with: promtool test rules deploy/alerts_test.yml
# "1+2x90" is a series that starts at 1 and grows by 2 in each of 90 minutes. "_" is a missing sample.
rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  - name: normal operation and brief problems fire nothing
    interval: 1m
    input_series:
      - {series: 'up{job="queuebox",instance="a"}', values: 1x20 0 1x70}
      - {series: 'up{job="other"}', values: 0+0x90}
      - {series: 'queuebox_ready{instance="a"}', values: 1x20 0 1x70}
      - {series: 'queuebox_storage_failures_total{instance="a"}', values: 0+0x20 50x70}
      - {series: 'queuebox_queue_counts_age_seconds{instance="a"}', values: 200x90}
      - {series: 'queuebox_queue_oldest_due_age_seconds{instance="a",queue="q"}', values: 30x20 900x40 30x30}
      - {series: 'queuebox_queue_oldest_due_age_seconds{instance="a",queue="q.rejected"}', values: 900x90}
      - {series: 'queuebox_queue_paused{instance="a",queue="q"}', values: 0+0x20 1x40 0+0x30}
      - {series: 'queuebox_queue_messages{instance="a",queue="q",status="ready"}', values: 3000x90}
      - {series: 'queuebox_queue_paused{instance="a",queue="empty"}', values: 1x90}
      - {series: 'queuebox_queue_messages{instance="a",queue="empty",status="ready"}', values: 0+0x90}
      - {series: 'queuebox_queue_oldest_claim_age_seconds{instance="a",queue="q"}', values: 2000x90}
      - {series: 'queuebox_queue_oldest_claim_age_seconds{instance="b",queue="q"}', values: 2000x90}
      - {series: 'queuebox_messages_dead_total{instance="a",queue="q",reason="rejected"}', values: 0+0x90}
      - {series: 'queuebox_queue_refused_messages{instance="a",queue="q"}', values: _x20 3x2 stale}
      - {series: 'queuebox_tls_certificate_expiry_timestamp_seconds{instance="a"}', values: 2592000x90}
      - {series: 'queuebox_token_expiry_timestamp_seconds{instance="a",principal="mailer",token_id="eight-days"}', values: 691200x90}
      - {series: 'queuebox_token_expiry_timestamp_seconds{instance="a",principal="mailer",token_id="one-day"}', values: 86400x90}
      - {series: 'queuebox_token_expiry_timestamp_seconds{instance="a",principal="mailer",token_id="expired"}', values: 1x90}
      - {series: 'queuebox_audit_events_total{instance="a",outcome="ok"}', values: 0+100x90}
      - {series: 'queuebox_audit_events_total{instance="a",outcome="denied"}', values: 0+0x20 5x70}
      - {series: 'queuebox_problem{instance="a",queue="",cause="high_failure_rate"}', values: 0+0x20 1 0+0x70}
      - {series: 'queuebox_problem{instance="a",queue="",cause="dead_letters_growing"}', values: 0+0x20 1 0+0x70}
      - {series: 'queuebox_problem{instance="a",queue="",cause="backlog_growing"}', values: 0+0x20 1 0+0x70}
      - {series: 'queuebox_problem{instance="a",queue="",cause="worker_crash_looping"}', values: 0+0x20 1 0+0x70}
      - {series: 'queuebox_problem{instance="a",queue="",cause="destination_failing"}', values: 0+0x20 1 0+0x70}
      - {series: 'queuebox_problem{instance="a",queue="",cause="source_disconnected"}', values: 0+0x20 1 0+0x70}
      - {series: 'queuebox_problem{instance="a",queue="",cause="source_skipped_data"}', values: 0+0x90}
      - {series: 'queuebox_problem{instance="a",queue="",cause="source_rejecting"}', values: 0+0x20 1 0+0x70}
      - {series: 'queuebox_problem{instance="a",queue="",cause="retention_too_short"}', values: 0+0x20 1 0+0x70}
      - {series: 'queuebox_problem{instance="a",queue="",cause="schedule_missed"}', values: 0+0x90}
      - {series: 'queuebox_problem{instance="a",queue="",cause="schedule_suspended"}', values: 0+0x20 1 0+0x70}
      - {series: 'queuebox_problem{instance="a",queue="",cause="stage_disabled"}', values: 0+0x20 1 0+0x70}
      - {series: 'queuebox_problem{instance="a",queue="",cause="key_blocked_by_dead"}', values: 0+0x20 1 0+0x70}
      - {series: 'queuebox_problem{instance="a",queue="",cause="diagnosis_incomplete"}', values: 0+0x20 1 0+0x70}
      - {series: 'queuebox_problem{instance="a",queue="",cause="reload_failed"}', values: 0+0x20 1 0+0x70}
      - {series: 'queuebox_problem{instance="a",queue="",cause="storage_failing"}', values: 0+0x20 1 1 0+0x70}
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertstate="firing"}[2h])
        eval_time: 90m
        exp_samples: []

  - name: lasting problems fire the alerts on gauges and counters
    interval: 1m
    input_series:
      - {series: 'up{job="queuebox",instance="a"}', values: 0+0x90}
      - {series: 'queuebox_ready{instance="a"}', values: 0+0x90}
      - {series: 'queuebox_storage_failures_total{instance="a"}', values: 0+1x90}
      - {series: 'queuebox_queue_counts_age_seconds{instance="a"}', values: 0+60x90}
      - {series: 'queuebox_queue_oldest_due_age_seconds{instance="a",queue="q"}', values: 0+60x90}
      - {series: 'queuebox_queue_oldest_due_age_seconds{instance="b",queue="q"}', values: 0+60x90}
      - {series: 'queuebox_queue_paused{instance="a",queue="q"}', values: 0+0x90}
      - {series: 'queuebox_queue_oldest_due_age_seconds{instance="a",queue="(other)"}', values: 0+60x90}
      - {series: 'queuebox_queue_paused{instance="a",queue="(other)"}', values: 1x90}
      - {series: 'queuebox_queue_messages{instance="a",queue="(other)",status="ready"}', values: 5x90}
      - {series: 'queuebox_queue_oldest_claim_age_seconds{instance="a",queue="q"}', values: 0+60x90}
      - {series: 'queuebox_queue_paused{instance="a",queue="paused"}', values: 1x90}
      - {series: 'queuebox_queue_messages{instance="a",queue="paused",status="ready"}', values: 5x90}
      - {series: 'queuebox_messages_dead_total{instance="a",queue="q",reason="rejected"}', values: 0+0x85 1x5}
      - {series: 'queuebox_messages_dead_total{instance="a",queue="new",reason="rejected"}', values: _x85 1x5}
      - {series: 'queuebox_messages_dead_total{instance="a",queue="recovered",reason="rejected"}', values: 7x90}
      - {series: 'queuebox_queue_refused_messages{instance="a",queue="q"}', values: 3x90}
      - {series: 'queuebox_queue_refused_messages{instance="b",queue="q"}', values: 3x90}
      - {series: 'queuebox_tls_certificate_expiry_timestamp_seconds{instance="a"}', values: 86400x90}
      - {series: 'queuebox_token_expiry_timestamp_seconds{instance="a",principal="mailer",token_id="six-days"}', values: 518400x90}
      - {series: 'queuebox_token_expiry_timestamp_seconds{instance="b",principal="mailer",token_id="six-days"}', values: 518400x90}
      - {series: 'queuebox_token_expiry_timestamp_seconds{instance="a",principal="mailer",token_id="two-days"}', values: 172800x90}
      - {series: 'queuebox_audit_events_total{instance="a",outcome="denied"}', values: 0+5x90}
    promql_expr_test:
      - expr: count by (alertname, queue) (ALERTS{alertstate="firing"})
        eval_time: 90m
        exp_samples:
          - {labels: '{alertname="QueueBoxDown"}', value: 1}
          - {labels: '{alertname="QueueBoxNotReady"}', value: 1}
          - {labels: '{alertname="QueueBoxStorageFailures"}', value: 1}
          - {labels: '{alertname="QueueBoxCountsStale"}', value: 1}
          - {labels: '{alertname="QueueBoxBacklogOld",queue="q"}', value: 1}
          - {labels: '{alertname="QueueBoxBacklogOld",queue="(other)"}', value: 1}
          - {labels: '{alertname="QueueBoxAttemptStuck",queue="q"}', value: 1}
          - {labels: '{alertname="QueueBoxQueuePaused",queue="paused"}', value: 1}
          - {labels: '{alertname="QueueBoxQueuePaused",queue="(other)"}', value: 1}
          - {labels: '{alertname="QueueBoxDeadLetters",queue="q"}', value: 1}
          - {labels: '{alertname="QueueBoxDeadLetters",queue="new"}', value: 1}
          - {labels: '{alertname="QueueBoxMessagesRefused",queue="q"}', value: 1}
          - {labels: '{alertname="QueueBoxCertificateExpiring"}', value: 1}
          - {labels: '{alertname="QueueBoxTokenExpiring"}', value: 2}
          - {labels: '{alertname="QueueBoxRequestsDenied"}', value: 1}

  - name: each cause fires once, after its delay and until the repair
    interval: 1m
    input_series:
      - {series: 'up{job="queuebox",instance="a"}', values: 1x40}
      - {series: 'queuebox_problem{instance="a",queue="high_failure_rate",cause="high_failure_rate"}', values: 1x30 stale}
      - {series: 'queuebox_problem{instance="a",queue="dead_letters_growing",cause="dead_letters_growing"}', values: 1x30 stale}
      - {series: 'queuebox_problem{instance="a",queue="backlog_growing",cause="backlog_growing"}', values: 1x30 stale}
      - {series: 'queuebox_problem{instance="a",queue="worker_crash_looping",cause="worker_crash_looping"}', values: 1x30 stale}
      - {series: 'queuebox_problem{instance="a",queue="destination_failing",cause="destination_failing"}', values: 1x30 stale}
      - {series: 'queuebox_problem{instance="a",queue="source_disconnected",cause="source_disconnected"}', values: 1x30 stale}
      - {series: 'queuebox_problem{instance="a",queue="source_skipped_data",cause="source_skipped_data"}', values: 1x30 stale}
      - {series: 'queuebox_problem{instance="a",queue="source_rejecting",cause="source_rejecting"}', values: 1x30 stale}
      - {series: 'queuebox_problem{instance="a",queue="retention_too_short",cause="retention_too_short"}', values: 1x30 stale}
      - {series: 'queuebox_problem{instance="a",queue="schedule_missed",cause="schedule_missed"}', values: 1x30 stale}
      - {series: 'queuebox_problem{instance="a",queue="schedule_suspended",cause="schedule_suspended"}', values: 1x30 stale}
      - {series: 'queuebox_problem{instance="a",queue="stage_disabled",cause="stage_disabled"}', values: 1x30 stale}
      - {series: 'queuebox_problem{instance="a",queue="key_blocked_by_dead",cause="key_blocked_by_dead"}', values: 1x30 stale}
      - {series: 'queuebox_problem{instance="a",queue="callback_held",cause="callback_held"}', values: 1x30 stale}
      - {series: 'queuebox_problem{instance="a",queue="q",cause="diagnosis_incomplete"}', values: 1x30 stale}
      - {series: 'queuebox_problem{instance="a",queue="",cause="diagnosis_incomplete"}', values: 1x30 0x10}
      - {series: 'queuebox_problem{instance="b",queue="high_failure_rate",cause="high_failure_rate"}', values: 1x30 stale}
      - {series: 'queuebox_problem{instance="a",queue="",cause="reload_failed"}', values: 1x30 0x10}
      - {series: 'queuebox_problem{instance="a",queue="",cause="storage_failing"}', values: 1x30 0x10}
    promql_expr_test:
      # The value is the number of minutes for which the alert was pending.
      - expr: 31 - sum by (alertname, queue, cause, severity) (count_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="QueueBoxProblem",queue="source_skipped_data",cause="source_skipped_data",severity="warning"}', value: 0}
          - {labels: '{alertname="QueueBoxProblem",queue="schedule_missed",cause="schedule_missed",severity="warning"}', value: 0}
          - {labels: '{alertname="QueueBoxProblem",queue="high_failure_rate",cause="high_failure_rate",severity="warning"}', value: 1}
          - {labels: '{alertname="QueueBoxProblem",queue="dead_letters_growing",cause="dead_letters_growing",severity="warning"}', value: 1}
          - {labels: '{alertname="QueueBoxProblem",queue="worker_crash_looping",cause="worker_crash_looping",severity="warning"}', value: 1}
          - {labels: '{alertname="QueueBoxProblem",queue="destination_failing",cause="destination_failing",severity="warning"}', value: 1}
          - {labels: '{alertname="QueueBoxProblem",queue="source_disconnected",cause="source_disconnected",severity="warning"}', value: 1}
          - {labels: '{alertname="QueueBoxProblem",queue="source_rejecting",cause="source_rejecting",severity="warning"}', value: 1}
          - {labels: '{alertname="QueueBoxProblem",queue="stage_disabled",cause="stage_disabled",severity="warning"}', value: 1}
          - {labels: '{alertname="QueueBoxProblem",queue="backlog_growing",cause="backlog_growing",severity="warning"}', value: 2}
          - {labels: '{alertname="QueueBoxProblem",queue="schedule_suspended",cause="schedule_suspended",severity="warning"}', value: 2}
          - {labels: '{alertname="QueueBoxProblem",queue="key_blocked_by_dead",cause="key_blocked_by_dead",severity="warning"}', value: 5}
          - {labels: '{alertname="QueueBoxProblem",queue="callback_held",cause="callback_held",severity="warning"}', value: 5}
          - {labels: '{alertname="QueueBoxProblem",queue="retention_too_short",cause="retention_too_short",severity="warning"}', value: 15}
          - {labels: '{alertname="QueueBoxDiagnosisIncomplete",severity="warning"}', value: 5}
          - {labels: '{alertname="QueueBoxReloadFailed",severity="warning"}', value: 1}
          - {labels: '{alertname="QueueBoxDatabaseFailing",severity="critical"}', value: 2}
      - expr: ALERTS
        eval_time: 32m
        exp_samples: []

  - name: two problems of one queue fire separately, and each links to its runbook
    interval: 1m
    input_series:
      - {series: 'queuebox_problem{job="queuebox",instance="a",queue="q",cause="high_failure_rate"}', values: 1x5}
      - {series: 'queuebox_problem{job="queuebox",instance="a",queue="q",cause="destination_failing"}', values: 1x5}
    alert_rule_test:
      - alertname: QueueBoxProblem
        eval_time: 5m
        exp_alerts:
          - exp_labels: {job: queuebox, queue: q, cause: high_failure_rate, severity: warning, delay: 1m}
            exp_annotations:
              summary: Queue q has the problem high_failure_rate.
              runbook: docs/guides/troubleshoot.md#high_failure_rate
          - exp_labels: {job: queuebox, queue: q, cause: destination_failing, severity: warning, delay: 1m}
            exp_annotations:
              summary: Queue q has the problem destination_failing.
              runbook: docs/guides/troubleshoot.md#destination_failing

  - name: a paused group is reported like a paused queue, and hides no ready message
    interval: 1m
    input_series:
      - {series: 'up{job="queuebox",instance="a"}', values: 1x90}
      - {series: 'queuebox_problem{instance="a",queue="",cause="group_paused"}', values: 0+0x90}
      - {series: 'queuebox_problem{instance="a",queue="served",cause="group_paused"}', values: 1x90}
      - {series: 'queuebox_queue_oldest_due_age_seconds{instance="a",queue="served"}', values: 0+60x90}
      - {series: 'queuebox_queue_oldest_ready_age_seconds{instance="a",queue="served"}', values: 1x90}
      - {series: 'queuebox_problem{instance="a",queue="unserved",cause="group_paused"}', values: 1x90}
      - {series: 'queuebox_queue_oldest_due_age_seconds{instance="a",queue="unserved"}', values: 0+60x90}
      - {series: 'queuebox_queue_oldest_ready_age_seconds{instance="a",queue="unserved"}', values: 0+60x90}
    promql_expr_test:
      - expr: count by (alertname, queue) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="QueueBoxBacklogOld",queue="unserved"}', value: 1}
      - expr: count by (alertname, queue) (ALERTS{alertstate="firing"})
        eval_time: 90m
        exp_samples:
          - {labels: '{alertname="QueueBoxBacklogOld",queue="unserved"}', value: 1}
          - {labels: '{alertname="QueueBoxQueuePaused",queue="served"}', value: 1}
          - {labels: '{alertname="QueueBoxQueuePaused",queue="unserved"}', value: 1}

  - name: no replica is discovered
    interval: 1m
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="QueueBoxDown"}', value: 1}
