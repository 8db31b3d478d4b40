package core

import "github.com/queuebox/queuebox/storage"

// Attempt holds the fields of a claimed message that determine what happens to the message when its
// claim is settled (ended) or revoked.
type Attempt struct {
	CancelRequested bool
	Replaced        bool  // a newer version has arrived, and nobody has requested cancellation
	Expired         bool  // the message's expire time has passed
	Number, Max     int32 // Max is 0 if attempts are unlimited
}

// Decide returns the outcome of settling a valid claim. Complete always takes effect. Any other action
// cancels a replaced message, because a dead letter could be redriven after its successor (DB4).
// Retry and Release normally requeue the message, but they cancel it if cancellation was requested
// (S14) and dead-letter it if it has expired (E7). Retry also dead-letters a message that has no
// delivery attempts left (S4).
//
// Some SQL statements implement the same rules. The conformance suite checks that they agree with
// Decide.
func Decide(action storage.Action, a Attempt) (storage.Outcome, storage.DeadReason) {
	switch {
	case action == storage.ActionComplete:
		return storage.OutcomeCompleted, storage.DeadReasonNone
	case a.Replaced:
		return storage.OutcomeCancelled, storage.DeadReasonNone
	case action == storage.ActionDeadLetter:
		return storage.OutcomeDead, storage.DeadReasonRejected
	case a.CancelRequested:
		return storage.OutcomeCancelled, storage.DeadReasonNone
	case a.Expired:
		return storage.OutcomeDead, storage.DeadReasonExpired
	case action != storage.ActionRelease && a.Max > 0 && a.Number >= a.Max:
		return storage.OutcomeDead, storage.DeadReasonAttemptsExhausted
	case action == storage.ActionRetry:
		return storage.OutcomeRetried, storage.DeadReasonNone
	default:
		return storage.OutcomeReleased, storage.DeadReasonNone
	}
}

// DecideRevoke returns the outcome of revoking a claim. If refund is true, the revoked attempt does
// not count toward the attempt limit, and the outcome is the same as for Release. If refund is
// false, the only difference is that a message with no attempts left is dead-lettered instead of
// being requeued.
func DecideRevoke(refund bool, a Attempt) (storage.Outcome, storage.DeadReason) {
	if refund {
		return Decide(storage.ActionRelease, a)
	}
	return Decide(storage.ActionRevoke, a)
}

// StateAfter returns the state in which an outcome leaves a message.
func StateAfter(outcome storage.Outcome) storage.State {
	switch outcome {
	case storage.OutcomeCompleted:
		return storage.StateCompleted
	case storage.OutcomeDead:
		return storage.StateDead
	case storage.OutcomeCancelled:
		return storage.StateCancelled
	default:
		return storage.StatePending
	}
}

// OutcomeOf returns the outcome that led to a final state.
func OutcomeOf(state storage.State) storage.Outcome {
	switch state {
	case storage.StateCompleted:
		return storage.OutcomeCompleted
	case storage.StateCancelled:
		return storage.OutcomeCancelled
	default:
		return storage.OutcomeDead
	}
}

// VisibleState returns the state reported to callers. A message that a client transaction has
// settled is stored as StateSettling (E12). For such a message, the mark argument is the outcome
// that the transaction recorded, and VisibleState returns the state that this outcome leads to.
func VisibleState(state storage.State, mark storage.Outcome) storage.State {
	if state == storage.StateSettling {
		return StateAfter(mark)
	}
	return state
}

// VisibleCode returns the reason code reported to callers. A completed message has been handled
// (S19). Its code is hidden here, so that no statement that completes messages pays for the rule.
func VisibleCode(state storage.State, code string) string {
	if state == storage.StateCompleted && code == storage.CodeUnhandled {
		return ""
	}
	return code
}
