package console

import (
	"fmt"
	"strings"
	"time"

	"github.com/queuebox/queuebox/internal/duration"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
)

// event is one entry in a message's timeline.
type event struct {
	Title        string
	Tone         string    // CSS class
	Time         time.Time // zero if unknown
	Worker, Took string
	Error        string
}

// timeline returns the history of m, oldest first.
func timeline(m *storage.Message, now time.Time) []event {
	events := []event{{Title: "Enqueued", Tone: "neutral", Time: m.CreateTime}}
	var lastFailure time.Time
	for i, a := range m.FailedAttempts {
		if i == 0 && a.Attempt > 1 {
			events = append(events, event{Title: "Earlier attempts are no longer recorded", Tone: "neutral"})
		}
		outcome := outcomeLabel(a.Outcome)
		events = append(events, event{fmt.Sprintf("Attempt %d %s", a.Attempt, outcome), "bad", a.ClaimTime, a.WorkerID, elapsed(a.ClaimTime, a.EndTime), a.Error})
		lastFailure = a.ClaimTime
	}

	attempt := func(outcome, tone string, end time.Time) event {
		return event{Title: fmt.Sprintf("Attempt %d %s", m.Attempt, outcome), Tone: tone, Time: m.ClaimTime, Worker: m.WorkerID, Took: elapsed(m.ClaimTime, end)}
	}
	switch state := api.StateName(m.State); {
	case state == "processing" && m.LeaseEnd.Before(now):
		return append(events, attempt("lost its lease", "bad", m.LeaseEnd))
	case state == "processing":
		return append(events, attempt("is running", "active", now))
	case state == "completed":
		return append(events, attempt("completed", "good", m.FinishTime))
	case state == "dead":
		return append(events, event{Title: "Dead-lettered: " + strings.ToLower(reasonLabel(m.DeadReason)), Tone: "bad", Time: m.FinishTime})
	case state == "cancelled":
		if m.ClaimTime.After(lastFailure) {
			events = append(events, attempt("started", "neutral", time.Time{}))
		}
		return append(events, event{Title: "Cancelled", Tone: "neutral", Time: m.FinishTime})
	case m.ReadyTime.After(now):
		return append(events, event{Title: fmt.Sprintf("Attempt %d is scheduled", m.Attempt+1), Tone: "future", Time: m.ReadyTime})
	default:
		return append(events, event{Title: fmt.Sprintf("Waiting for attempt %d", m.Attempt+1), Tone: "future"})
	}
}

// elapsed formats the time between two events, or returns "" if either time is unknown.
func elapsed(from, to time.Time) string {
	if from.IsZero() || to.IsZero() {
		return ""
	}
	return duration.Format(max(0, to.Sub(from)))
}

// outcomeLabel completes the sentence "Attempt 1 ...".
func outcomeLabel(o storage.AttemptOutcome) string {
	switch o {
	case storage.AttemptLeaseExpired:
		return "lost its lease"
	case storage.AttemptRetried:
		return "failed"
	case storage.AttemptRejected:
		return "rejected the message"
	case storage.AttemptTimedOut:
		return "timed out"
	case storage.AttemptRevoked:
		return "was revoked"
	default:
		return ""
	}
}
