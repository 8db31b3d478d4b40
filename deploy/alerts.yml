# Prometheus alerting rules. Adjust the thresholds to your workload; see docs/guides/monitor.md.
# Each alert, and each cause of QueueBoxProblem, needs a case in alerts_test.yml and a section in
# docs/guides/troubleshoot.md.
groups:
  - name: queuebox
    rules:
      - alert: QueueBoxDown
        expr: up{job=~".*queuebox.*"} == 0 or absent(up{job=~".*queuebox.*"})
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Prometheus cannot scrape QueueBox.
          runbook: docs/guides/troubleshoot.md#queueboxdown

      - alert: QueueBoxNotReady
        expr: queuebox_ready == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Replica {{ $labels.instance }} cannot serve requests.
          runbook: docs/guides/troubleshoot.md#queueboxnotready

      - alert: QueueBoxDatabaseFailing
        expr: max by (job) (queuebox_problem{cause="storage_failing"}) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The database keeps failing enqueues, claims or settlements.
          runbook: docs/guides/troubleshoot.md#queueboxdatabasefailing

      - alert: QueueBoxStorageFailures
        expr: sum by (job, instance) (rate(queuebox_storage_failures_total[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Database calls from {{ $labels.instance }} keep failing.
          runbook: docs/guides/troubleshoot.md#queueboxstoragefailures

      - alert: QueueBoxCountsStale
        expr: queuebox_queue_counts_age_seconds > 900
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The queue gauges of {{ $labels.instance }} are over 15 minutes old.
          runbook: docs/guides/troubleshoot.md#queueboxcountsstale

      # queuebox_problem is the diagnosis that queuebox-server explain prints. It already ignores
      # short bursts. The rules of QueueBoxProblem differ only in how long a cause must last. The
      # label "delay" keeps promtool from reporting them as duplicates.
      - alert: QueueBoxProblem
        expr: max by (job, queue, cause) (queuebox_problem{cause=~"source_skipped_data|schedule_missed"}) > 0
        labels: {severity: warning, delay: 0m}
        annotations:
          summary: Queue {{ $labels.queue }} has the problem {{ $labels.cause }}.
          runbook: docs/guides/troubleshoot.md#{{ $labels.cause }}

      - alert: QueueBoxProblem
        expr: max by (job, queue, cause) (queuebox_problem{cause=~"high_failure_rate|dead_letters_growing|worker_crash_looping|destination_failing|source_disconnected|source_rejecting|stage_disabled"}) > 0
        for: 1m
        labels: {severity: warning, delay: 1m}
        annotations:
          summary: Queue {{ $labels.queue }} has the problem {{ $labels.cause }}.
          runbook: docs/guides/troubleshoot.md#{{ $labels.cause }}

      - alert: QueueBoxProblem
        expr: max by (job, queue, cause) (queuebox_problem{cause=~"backlog_growing|schedule_suspended"}) > 0
        for: 2m
        labels: {severity: warning, delay: 2m}
        annotations:
          summary: Queue {{ $labels.queue }} has the problem {{ $labels.cause }}.
          runbook: docs/guides/troubleshoot.md#{{ $labels.cause }}

      - alert: QueueBoxProblem
        expr: max by (job, queue, cause) (queuebox_problem{cause=~"key_blocked_by_dead|callback_held"}) > 0
        for: 5m
        labels: {severity: warning, delay: 5m}
        annotations:
          summary: Queue {{ $labels.queue }} has the problem {{ $labels.cause }}.
          runbook: docs/guides/troubleshoot.md#{{ $labels.cause }}

      - alert: QueueBoxProblem
        expr: max by (job, queue, cause) (queuebox_problem{cause="retention_too_short"}) > 0
        for: 15m
        labels: {severity: warning, delay: 15m}
        annotations:
          summary: Queue {{ $labels.queue }} has the problem {{ $labels.cause }}.
          runbook: docs/guides/troubleshoot.md#{{ $labels.cause }}

      - alert: QueueBoxDiagnosisIncomplete
        expr: max by (job, instance) (queuebox_problem{cause="diagnosis_incomplete"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Replica {{ $labels.instance }} cannot diagnose the queues.
          runbook: docs/guides/troubleshoot.md#queueboxdiagnosisincomplete

      - alert: QueueBoxBacklogOld
        expr: |
          (
            max by (job, queue) (queuebox_queue_oldest_ready_age_seconds{queue!~".+[.]rejected"}) > 600
            or (
              # This age includes the members of paused groups.
              max by (job, queue) (queuebox_queue_oldest_due_age_seconds{queue!~".+[.]rejected"}) > 600
              unless max by (job, queue) (queuebox_problem{cause="group_paused",queue!="(other)"}) > 0
            )
          )
          unless max by (job, queue) (queuebox_queue_paused{queue!="(other)"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A message in queue {{ $labels.queue }} has been due for over 10 minutes.
          runbook: docs/guides/troubleshoot.md#queueboxbacklogold

      - alert: QueueBoxAttemptStuck
        expr: max by (job, queue) (queuebox_queue_oldest_claim_age_seconds) > 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A worker has held a message in queue {{ $labels.queue }} for over an hour.
          runbook: docs/guides/troubleshoot.md#queueboxattemptstuck

      - alert: QueueBoxQueuePaused
        expr: |
          max by (job, queue) (queuebox_queue_paused) == 1
          and max by (job, queue) (queuebox_queue_messages{status="ready"}) > 0
          or max by (job, queue) (queuebox_problem{cause="group_paused"}) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: Queue {{ $labels.queue }} or one of its groups has been paused with a backlog for an hour.
          runbook: docs/guides/troubleshoot.md#queueboxqueuepaused

      - alert: QueueBoxDeadLetters
        expr: |
          sum by (job, queue, reason) (
            # increase() misses the first value of a new series.
            (queuebox_messages_dead_total unless last_over_time(queuebox_messages_dead_total[1h] offset 15m))
            or increase(queuebox_messages_dead_total[15m])
          ) > 0
        labels: {severity: info}
        annotations:
          summary: Queue {{ $labels.queue }} has new dead letters ({{ $labels.reason }}).
          runbook: docs/guides/troubleshoot.md#queueboxdeadletters

      - alert: QueueBoxMessagesRefused
        expr: max by (job, queue) (queuebox_queue_refused_messages) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Committed messages could not be added to queue {{ $labels.queue }}.
          runbook: docs/guides/troubleshoot.md#queueboxmessagesrefused

      - alert: QueueBoxCertificateExpiring
        expr: queuebox_tls_certificate_expiry_timestamp_seconds - time() < 7 * 86400
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The TLS certificate of {{ $labels.instance }} expires within 7 days.
          runbook: docs/guides/troubleshoot.md#queueboxcertificateexpiring

      # The last day is left out, so that short-lived and expired tokens raise no alert.
      - alert: QueueBoxTokenExpiring
        expr: (max by (job, principal, token_id) (queuebox_token_expiry_timestamp_seconds) - time() > 86400) < 7 * 86400
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Token {{ $labels.token_id }} of {{ $labels.principal }} expires within 7 days.
          runbook: docs/guides/troubleshoot.md#queueboxtokenexpiring

      - alert: QueueBoxReloadFailed
        expr: max by (job) (queuebox_problem{cause="reload_failed"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: A replica cannot reload a file, and still uses the previous version.
          runbook: docs/guides/troubleshoot.md#queueboxreloadfailed

      - alert: QueueBoxRequestsDenied
        expr: sum by (job, outcome) (rate(queuebox_audit_events_total{outcome=~"unauthenticated|denied|limited"}[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: QueueBox keeps rejecting requests ({{ $labels.outcome }}).
          runbook: docs/guides/troubleshoot.md#queueboxrequestsdenied
