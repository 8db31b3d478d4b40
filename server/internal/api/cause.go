package api

import "strings"

// QueueCause classifies a [diagnosis.QueueFinding]. See docs/guides/troubleshoot.md.
type QueueCause int32

// The values match the QueueCause enum in admin_service.proto, which describes each one.
const (
	CauseHealthy QueueCause = iota + 1
	CauseEmpty
	CauseOnlyDelayed
	CausePaused
	CauseNoWorkers
	CauseWorkersBusy
	CauseLongRunning
	CauseKeyBlockedByRunning
	CauseKeyBlockedByDelayed
	CauseKeyBlockedByDead
	CauseInFlightLimit
	CauseRateLimit
	CauseQueueFull
	CauseDestinationFailing
	CauseRefusedMessages
	CauseGroupLimit
	CauseWaitingForGroup
	CauseHighFailureRate
	CauseDeadLettersGrowing
	CauseBacklogGrowing
	CauseWorkerCrashLooping
	CauseSourceDisconnected
	CauseSourceSkippedData
	CauseSourceRejecting
	CauseReloadFailed
	CauseScheduleMissed
	CauseStageDisabled
	CauseConfigMismatch
	CauseDiagnosisIncomplete
	CauseRepeatedReleases
)

// String returns the cause's name in the API, in lower case and without the prefix QUEUE_CAUSE_.
func (c QueueCause) String() string {
	names := strings.Fields(`unspecified healthy empty only_delayed paused no_workers workers_busy long_running
		key_blocked_by_running key_blocked_by_delayed key_blocked_by_dead in_flight_limit rate_limit queue_full
		destination_failing refused_messages group_limit waiting_for_group high_failure_rate dead_letters_growing
		backlog_growing worker_crash_looping source_disconnected source_skipped_data source_rejecting reload_failed
		schedule_missed stage_disabled config_mismatch diagnosis_incomplete repeated_releases`)
	if c < 0 || int(c) >= len(names) {
		return names[0]
	}
	return names[c]
}
