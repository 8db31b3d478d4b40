package api

import (
	"cmp"
	"maps"
	"slices"
)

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
	CauseWaitingForBatch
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
	_ // reserved
	CauseDiagnosisIncomplete
	CauseRepeatedReleases
	CauseAwaitingIngestion
	CauseCallbackHeld
	CauseGroupPaused
	CauseRetentionTooShort
	CauseScheduleSuspended
	CauseStorageFailing
)

// causes holds the properties of each cause. The methods of QueueCause describe them.
var causes = map[QueueCause]struct {
	name                          string
	failing, alerts, wholeReplica bool
}{
	CauseHealthy:             {name: "healthy"},
	CauseEmpty:               {name: "empty"},
	CauseOnlyDelayed:         {name: "only_delayed"},
	CausePaused:              {name: "paused"},
	CauseNoWorkers:           {name: "no_workers"},
	CauseWorkersBusy:         {name: "workers_busy"},
	CauseLongRunning:         {name: "long_running"},
	CauseKeyBlockedByRunning: {name: "key_blocked_by_running"},
	CauseKeyBlockedByDelayed: {name: "key_blocked_by_delayed"},
	CauseKeyBlockedByDead:    {name: "key_blocked_by_dead", alerts: true},
	CauseInFlightLimit:       {name: "in_flight_limit"},
	CauseRateLimit:           {name: "rate_limit"},
	CauseQueueFull:           {name: "queue_full"},
	CauseDestinationFailing:  {name: "destination_failing", failing: true, alerts: true},
	CauseRefusedMessages:     {name: "refused_messages"},
	CauseGroupLimit:          {name: "group_limit"},
	CauseWaitingForBatch:     {name: "waiting_for_batch"},
	CauseHighFailureRate:     {name: "high_failure_rate", failing: true, alerts: true},
	CauseDeadLettersGrowing:  {name: "dead_letters_growing", failing: true, alerts: true},
	CauseBacklogGrowing:      {name: "backlog_growing", failing: true, alerts: true},
	CauseWorkerCrashLooping:  {name: "worker_crash_looping", failing: true, alerts: true},
	CauseSourceDisconnected:  {name: "source_disconnected", failing: true, alerts: true},
	CauseSourceSkippedData:   {name: "source_skipped_data", failing: true, alerts: true},
	CauseSourceRejecting:     {name: "source_rejecting", failing: true, alerts: true},
	CauseReloadFailed:        {name: "reload_failed", failing: true, alerts: true, wholeReplica: true},
	CauseScheduleMissed:      {name: "schedule_missed", failing: true, alerts: true},
	CauseScheduleSuspended:   {name: "schedule_suspended", failing: true, alerts: true},
	CauseStageDisabled:       {name: "stage_disabled", failing: true, alerts: true},
	CauseDiagnosisIncomplete: {name: "diagnosis_incomplete", alerts: true, wholeReplica: true},
	CauseRepeatedReleases:    {name: "repeated_releases", failing: true},
	CauseAwaitingIngestion:   {name: "awaiting_ingestion"},
	CauseCallbackHeld:        {name: "callback_held", alerts: true},
	CauseGroupPaused:         {name: "group_paused", alerts: true},
	CauseRetentionTooShort:   {name: "retention_too_short", alerts: true},
	CauseStorageFailing:      {name: "storage_failing", failing: true, alerts: true, wholeReplica: true},
}

// Causes returns every cause, in no particular order.
func Causes() []QueueCause { return slices.Collect(maps.Keys(causes)) }

// String returns the cause's name in the API, in lower case and without the prefix QUEUE_CAUSE_.
func (c QueueCause) String() string { return cmp.Or(causes[c].name, "unspecified") }

// Failing reports whether a problem with this cause means that work fails or falls behind. That is
// more urgent than messages that only wait.
func (c QueueCause) Failing() bool { return causes[c].failing }

// Alerts reports whether a rule in deploy/alerts.yml watches the cause.
func (c QueueCause) Alerts() bool { return causes[c].alerts }

// WholeReplica reports whether a finding with this cause concerns a replica, so that the
// explanation of every queue has it.
func (c QueueCause) WholeReplica() bool { return causes[c].wholeReplica }
