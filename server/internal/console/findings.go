package console

import (
	"slices"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/console/monitor"
	"github.com/queuebox/queuebox/server/internal/diagnosis"
)

// finding presents one result of a queue's diagnosis.
type finding struct {
	diagnosis.QueueFinding

	Queue, Title string
	// Tone is a CSS class: good, neutral, warn or bad.
	Tone string
	// Actions fix or investigate the cause. The first is the recommended one.
	Actions []action
}

// action is a button. It submits a form if Post is set, and is a link otherwise.
type action struct {
	Label, URL string
	Post       bool
	// role, if set, hides the action from a user who lacks that role on the queue.
	role auth.Role
}

// Findings returns the diagnosis of a queue, problems first. The result is never empty.
func (r *request) Findings(s *monitor.QueueSummary) []finding {
	if len(s.Findings) == 0 {
		return []finding{{Queue: s.Name, Title: "Checking", Tone: "neutral", QueueFinding: diagnosis.QueueFinding{Description: "The diagnosis takes a few seconds."}}}
	}
	list := make([]finding, len(s.Findings))
	for i, f := range s.Findings {
		title, actions := describe(s.Name, &f)
		f.Description = abbreviate(f.Description, f.MessageID)
		list[i] = finding{QueueFinding: f, Queue: s.Name, Title: title, Tone: toneOf(&f)}
		for _, a := range actions {
			if a.role == "" || r.caller.Principal.Allows(a.role, s.Name) {
				list[i].Actions = append(list[i].Actions, a)
			}
		}
	}
	return list
}

func toneOf(f *diagnosis.QueueFinding) string {
	switch {
	case f.Cause == api.CauseSourceRejecting && !f.Problem:
		return "warn" // strangers can cause it, or the sender may have retried
	case f.Cause == api.CausePaused, f.Cause == api.CauseGroupPaused, f.Problem && (f.Cause == api.CauseInFlightLimit || f.Cause == api.CauseRateLimit):
		return "warn" // an operator chose this state
	case f.Problem:
		return "bad"
	case f.Cause == api.CauseEmpty, f.Cause == api.CauseOnlyDelayed, f.Cause == api.CauseKeyBlockedByDelayed, f.Cause == api.CauseRepeatedReleases,
		f.Cause == api.CauseNoWorkers, f.Cause == api.CauseLongRunning, f.Cause == api.CauseAwaitingIngestion:
		return "neutral"
	default:
		return "good"
	}
}

// describe returns the title of a finding and the actions that address it.
func describe(queue string, f *diagnosis.QueueFinding) (string, []action) {
	bulk := func(label, op string, pairs ...any) action {
		return action{label, link("/bulk/preview", append(pairs, "queue", queue, "op", op, "id", f.MessageID)...), true, findOp(op).role}
	}
	setting := func(label, name string) action {
		return action{label, link("/settings", "queue", queue) + "#" + name, false, auth.Admin}
	}

	message := action{Label: "View message", URL: link("/message", "queue", queue, "id", f.MessageID)}
	callback := action{Label: "View callback", URL: message.URL}
	// Revoke the claim only if the worker named in the finding still holds it. Another worker may
	// have claimed the message by the time the user confirms.
	revoke := bulk("Revoke claim", "revoke", "status", "running", "worker", f.WorkerID)
	relay := []action{{Label: "View relay", URL: "/relay"}}
	dead := action{Label: "View dead letters", URL: link("/dead-letters", "queue", queue)}
	workers := action{Label: "View workers", URL: link("/workers", "queue", queue)}

	switch f.Cause {
	case api.CauseHighFailureRate:
		return "Failing", []action{{Label: "View retrying messages", URL: link("/messages", "queue", queue, "status", "retrying")}, dead}
	case api.CauseDeadLettersGrowing:
		return "Dead letters growing", []action{dead}
	case api.CauseBacklogGrowing:
		return "Backlog growing", []action{workers}
	case api.CauseWorkerCrashLooping:
		return "Worker keeps crashing", []action{workers}
	case api.CauseRepeatedReleases:
		if f.MessageID != "" {
			return "No handler for a message", []action{message, workers}
		}
		return "Messages keep being released", []action{workers}
	case api.CauseSourceDisconnected:
		return "Source disconnected", relay
	case api.CauseSourceSkippedData:
		return "Source skipped data", relay
	case api.CauseSourceRejecting:
		return "Source rejects events", relay
	case api.CauseRetentionTooShort:
		return "Retention too short", relay
	case api.CauseStageDisabled:
		return "Stage disabled", relay
	case api.CauseStorageFailing:
		return "Database failing", []action{{Label: "View system", URL: "/system"}}
	case api.CauseReloadFailed:
		return "Reload failed", []action{{Label: "View faults", URL: "/relay"}}
	case api.CauseScheduleMissed:
		return "Schedule missed", []action{{Label: "View schedules", URL: "/schedules"}}
	case api.CauseScheduleSuspended:
		return "Schedule suspended", []action{{Label: "View schedules", URL: "/schedules"}}
	case api.CauseDiagnosisIncomplete:
		return "Health unknown", nil
	case api.CausePaused:
		return "Paused", []action{{"Resume queue", link("/queue/resume", "queue", queue), true, auth.Operator}}
	case api.CauseNoWorkers:
		return "No workers", []action{{Label: "See which queues have workers", URL: "/workers"}}
	case api.CauseWorkersBusy:
		return "Workers busy", []action{workers}
	case api.CauseLongRunning:
		return "Long-running message", []action{revoke, message, setting("Limit attempt duration", "max_attempt_duration_ms")}
	case api.CauseKeyBlockedByRunning:
		if !f.Problem {
			return "Running in key order", []action{message, revoke}
		}
		return "Key blocked by a running message", []action{revoke, message}
	case api.CauseKeyBlockedByDelayed:
		return "Key blocked by a delayed message", []action{bulk("Run now", "run-now"), message}
	case api.CauseKeyBlockedByDead:
		return "Key blocked by a dead letter", []action{bulk("Redrive", "redrive", "status", "dead"), bulk("Purge", "purge", "status", "dead"), message}
	case api.CauseInFlightLimit:
		return "In-flight limit reached", []action{setting("Raise the limit", "max_in_flight")}
	case api.CauseRateLimit:
		return "Rate limit reached", []action{setting("Raise the limit", "max_claims_per_second")}
	case api.CauseGroupLimit:
		return "Group limit reached", []action{setting("Raise the limit", "max_in_flight_per_group")}
	case api.CauseGroupPaused:
		return "Group paused", []action{setting("Resume a group", "paused-groups")}
	case api.CauseWaitingForBatch:
		if f.Problem {
			return "Batch has refused members", []action{{Label: "View refused messages", URL: "/refused"}, callback}
		}
		return "Waiting for a batch", []action{callback}
	case api.CauseCallbackHeld:
		return "Callback held by its batch", []action{callback}
	case api.CauseQueueFull:
		return "Queue full", []action{setting("Raise the limit", "max_messages")}
	case api.CauseDestinationFailing:
		return "Destination is failing", []action{{Label: "View destination", URL: "/relay"}}
	case api.CauseRefusedMessages:
		return "Refused messages", []action{
			{Label: "View refused messages", URL: link("/refused", "queue", queue)}, {"Retry all", link("/refused/retry", "queue", queue), true, auth.Operator},
		}
	case api.CauseAwaitingIngestion:
		return "Awaiting ingestion", nil
	case api.CauseOnlyDelayed:
		return "Waiting for a delay", []action{message, bulk("Run now", "run-now")}
	case api.CauseEmpty:
		return "Idle", nil
	case api.CauseHealthy:
	}
	return "Healthy", nil
}

// Problems returns the first problem of each queue that has one, up to a limit. A problem of a whole
// replica, which every queue reports, comes first, once and without a queue.
func (r *request) Problems(queues []monitor.QueueSummary, limit int) []finding {
	var replica, own []finding
	for i := range queues {
		all := r.Findings(&queues[i])
		listed := false
		for j := range all {
			switch f := &all[j]; {
			case !f.Problem:
			case f.Cause.WholeReplica():
				f.Queue = ""
				if !slices.ContainsFunc(replica, func(g finding) bool { return g.Cause == f.Cause }) {
					replica = append(replica, *f)
				}
			case !listed:
				own = append(own, *f)
				listed = true
			}
		}
	}
	return slices.Concat(replica, own)[:min(len(replica)+len(own), limit)]
}
