# Prometheus alerting rules. Adjust the thresholds to your workload; see docs/guides/monitor.md.
# Each alert needs a case in alerts_test.yml and a section in docs/guides/runbooks.md.
groups:
  - name: queuebox
    rules:
      - alert: QueueBoxDown
        expr: up{job=~".*queuebox.*"} == 0 or absent(up{job=~".*queuebox.*"})
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Prometheus cannot scrape QueueBox.
          runbook: docs/guides/runbooks.md#queueboxdown

      - alert: QueueBoxNotReady
        expr: queuebox_ready == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Replica {{ $labels.instance }} cannot serve requests.
          runbook: docs/guides/runbooks.md#queueboxnotready

      - alert: QueueBoxStorageFailures
        expr: sum by (job, instance) (rate(queuebox_storage_failures_total[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Database calls from {{ $labels.instance }} keep failing.
          runbook: docs/guides/runbooks.md#queueboxstoragefailures

      - alert: QueueBoxCountsStale
        expr: queuebox_queue_counts_age_seconds > 900
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The queue gauges of {{ $labels.instance }} are over 15 minutes old.
          runbook: docs/guides/runbooks.md#queueboxcountsstale

      - alert: QueueBoxBacklogOld
        expr: |
          max by (job, queue) (queuebox_queue_oldest_ready_age_seconds) > 600
          unless max by (job, queue) (queuebox_queue_paused) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A message in queue {{ $labels.queue }} has been ready for over 10 minutes.
          runbook: docs/guides/runbooks.md#queueboxbacklogold

      - alert: QueueBoxAttemptStuck
        expr: max by (job, queue) (queuebox_queue_oldest_claim_age_seconds) > 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A worker has held a message in queue {{ $labels.queue }} for over an hour.
          runbook: docs/guides/runbooks.md#queueboxattemptstuck

      - alert: QueueBoxQueuePaused
        expr: |
          max by (job, queue) (queuebox_queue_paused) == 1
          and max by (job, queue) (queuebox_queue_messages{state="ready"}) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: Queue {{ $labels.queue }} has been paused with a backlog for an hour.
          runbook: docs/guides/runbooks.md#queueboxqueuepaused

      - alert: QueueBoxDeadLetters
        expr: |
          sum by (job, queue, reason) (
            # increase() misses the first value of a new series.
            (queuebox_messages_dead_total unless last_over_time(queuebox_messages_dead_total[1h] offset 15m))
            or increase(queuebox_messages_dead_total[15m])
          ) > 0
        labels: {severity: warning}
        annotations:
          summary: Queue {{ $labels.queue }} has new dead letters ({{ $labels.reason }}).
          runbook: docs/guides/runbooks.md#queueboxdeadletters

      - alert: QueueBoxMessagesRefused
        expr: max by (job, queue) (queuebox_queue_refused_messages) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Committed messages could not be added to queue {{ $labels.queue }}.
          runbook: docs/guides/runbooks.md#queueboxmessagesrefused

      - alert: QueueBoxLeasesExpiring
        expr: |
          sum by (job, queue) (rate(queuebox_leases_reclaimed_total[10m]))
          > 0.01 * sum by (job, queue) (rate(queuebox_messages_claimed_total[10m]))
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Over 1% of the leases in queue {{ $labels.queue }} expire.
          runbook: docs/guides/runbooks.md#queueboxleasesexpiring

      - alert: QueueBoxCertificateExpiring
        expr: queuebox_tls_certificate_expiry_timestamp_seconds - time() < 7 * 86400
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The TLS certificate of {{ $labels.instance }} expires within 7 days.
          runbook: docs/guides/runbooks.md#queueboxcertificateexpiring

      - alert: QueueBoxReloadFailed
        expr: queuebox_credentials_reload_successful == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Replica {{ $labels.instance }} cannot reload its {{ $labels.file }} file.
          runbook: docs/guides/runbooks.md#queueboxreloadfailed

      - alert: QueueBoxRequestsDenied
        expr: sum by (job, outcome) (rate(queuebox_audit_events_total{outcome=~"unauthenticated|denied|limited"}[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: QueueBox keeps rejecting requests ({{ $labels.outcome }}).
          runbook: docs/guides/runbooks.md#queueboxrequestsdenied
