package sqlfile

import (
	"strconv"
	"strings"
	"text/template"

	"github.com/queuebox/queuebox/storage"
)

// constants names the numbers that the tables store, so that a statement reads
// "state = {{state.pending}}". The database still sees a literal, which a partial index requires.
func constants() template.FuncMap {
	return template.FuncMap{
		"state": names(map[string]storage.State{
			"pending": storage.StatePending, "processing": storage.StateProcessing, "completed": storage.StateCompleted,
			"settling": storage.StateSettling, "dead": storage.StateDead, "cancelled": storage.StateCancelled,
		}),
		"status": names(map[string]storage.Status{
			"ready": storage.StatusReady, "scheduled": storage.StatusScheduled, "retrying": storage.StatusRetrying,
			"blocked": storage.StatusBlocked, "running": storage.StatusRunning, "lease_expired": storage.StatusLeaseExpired,
			"completed": storage.StatusCompleted, "dead": storage.StatusDead, "cancelled": storage.StatusCancelled,
		}),
		"preview_bytes": func() int { return storage.PreviewBytes },
		// A parked message waits behind the head of its ordering key, or for a batch. Only the members
		// of groups are waiting or deferred.
		"stage": names(map[string]int16{"ready": 0, "delayed": 1, "parked": 2, "waiting": 3, "deferred": 4}),
		// Why a message is parked, in the tables of package sqlengine.
		"waits": names(map[string]int16{"nothing": 0, "slot": 1, "time": 2, "key": 3, "batch": 4}),
		"action": names(map[string]storage.Action{
			"none":     0, // the message ended without a settlement
			"complete": storage.ActionComplete, "retry": storage.ActionRetry, "dead_letter": storage.ActionDeadLetter,
			"release": storage.ActionRelease, "revoke": storage.ActionRevoke,
		}),
		"outcome": names(map[string]storage.Outcome{
			"none": storage.OutcomeNone, "completed": storage.OutcomeCompleted, "retried": storage.OutcomeRetried,
			"dead": storage.OutcomeDead, "released": storage.OutcomeReleased, "cancelled": storage.OutcomeCancelled,
		}),
		"reason": names(map[string]storage.DeadReason{
			"none": storage.DeadReasonNone, "rejected": storage.DeadReasonRejected,
			"attempts_exhausted": storage.DeadReasonAttemptsExhausted, "lease_expired": storage.DeadReasonLeaseExpired,
			"expired": storage.DeadReasonExpired, "key_reused": storage.DeadReasonKeyReused,
		}),
		"failure": names(map[string]storage.AttemptOutcome{
			"lease_expired": storage.AttemptLeaseExpired, "retried": storage.AttemptRetried, "rejected": storage.AttemptRejected,
			"timed_out": storage.AttemptTimedOut, "revoked": storage.AttemptRevoked,
		}),
		"ordering": names(map[string]storage.OrderingMode{
			"skip_dead": storage.OrderingSkipDead, "block_on_dead": storage.OrderingBlockOnDead,
		}),
	}
}

// names returns a template function whose result has the given fields.
func names[T ~int16](values map[string]T) func() map[string]int16 {
	numbers := make(map[string]int16, len(values))
	for name, value := range values {
		numbers[name] = int16(value) // T may print itself as text
	}
	return func() map[string]int16 { return numbers }
}

// Expand replaces the names of constants in a migration, such as {{state.pending}}, with their
// numbers. It leaves other placeholders alone.
func Expand(text string) string {
	var pairs []string
	for kind, function := range constants() {
		if numbers, ok := function.(func() map[string]int16); ok {
			for name, number := range numbers() {
				pairs = append(pairs, "{{"+kind+"."+name+"}}", strconv.Itoa(int(number)))
			}
		}
	}
	return strings.NewReplacer(pairs...).Replace(text)
}
