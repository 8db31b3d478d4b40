package diagnosis

import (
	"context"
	"fmt"
	"time"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
)

// Explanation says whether a message can be claimed now and, if not, why.
type Explanation struct {
	Claimable bool
	// Blockers lists the human-readable reasons why the message cannot be claimed. See
	// docs/guides/troubleshoot.md.
	Blockers []string
	// BlockingMessageID identifies the message with the same ordering key that this message is
	// waiting for, if any.
	BlockingMessageID string
	// EarliestClaim is the earliest time at which the message can be claimed. It is zero if that
	// time cannot be predicted or no further claim is expected.
	EarliestClaim time.Time
	// Ahead is the number of ready messages that would be claimed before this one. It is -1 if
	// there are more than 10,000, and 0 if this message is not ready.
	Ahead int64
}

// ExplainMessage reports what prevents a message from being claimed.
func (dg *Diagnoser) ExplainMessage(ctx context.Context, c access.Caller, t api.Target) (_ Explanation, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = dg.access.Begin(ctx, &c, access.ActExplainMessage); err != nil {
		return Explanation{}, err
	}
	ref, err := dg.broker.Resolve(ctx, c, t)
	if err != nil {
		return Explanation{}, err
	}
	call, cancel := dg.db.Statement(ctx)
	defer cancel()
	x, err := dg.db.Explain(call, ref)
	if err != nil {
		return Explanation{}, err
	}
	dg.db.Clock.Observe(x.Now, dg.now())
	return explain(&x), nil
}

func explain(x *storage.Explanation) Explanation {
	out := Explanation{Blockers: blockers(x)}
	if x.Head != (storage.Ref{}) {
		out.BlockingMessageID = wireid.Message(x.Head)
	}
	out.Claimable = len(out.Blockers) == 0
	out.EarliestClaim = earliest(x, out.Claimable)
	if leaseExpired(x) && !out.Claimable && !terminal(x) {
		out.Blockers = append(out.Blockers, "lease expired at "+api.FormatTime(x.Message.LeaseEnd)+", will be reclaimed")
	}
	out.Ahead = x.Ahead
	return out
}

func blockers(x *storage.Explanation) []string {
	m := &x.Message
	var why []string
	add := func(format string, args ...any) { why = append(why, fmt.Sprintf(format, args...)) }
	switch {
	case x.Settling:
		add("settled by a client transaction: %s", outcomeText(m))
		return why
	case m.State == storage.StateCompleted || m.State == storage.StateDead || m.State == storage.StateCancelled:
		add("finished: %s at %s", outcomeText(m), api.FormatTime(m.FinishTime))
		return why
	}
	if x.Paused {
		add("paused")
	}
	live := m.State == storage.StateProcessing && m.LeaseEnd.After(x.Now)
	switch {
	case live && m.WorkerID == "":
		add("leased by an unnamed worker until %s", api.FormatTime(m.LeaseEnd))
	case live:
		add("leased by %q until %s", m.WorkerID, api.FormatTime(m.LeaseEnd))
	case m.State == storage.StatePending && m.ReadyTime.After(x.Now) && m.Attempt > 0:
		add("waiting for a retry until %s", api.FormatTime(m.ReadyTime))
	case m.State == storage.StatePending && m.ReadyTime.After(x.Now):
		add("delayed until %s", api.FormatTime(m.ReadyTime))
	}
	switch {
	case x.Head != (storage.Ref{}) && x.HeadState == storage.StateDead:
		add("key blocked by dead message %s", wireid.Message(x.Head))
	case x.Head != (storage.Ref{}):
		add("behind message %s of its key", wireid.Message(x.Head))
	case x.Parked && m.Flow.AfterGroup != "" && m.Flow.HoldOnDead:
		add("waiting for group %q to finish with no dead member", m.Flow.AfterGroup)
	case x.Parked && m.Flow.AfterGroup != "":
		add("waiting for group %q to finish", m.Flow.AfterGroup)
	case x.Parked && m.OrderingKey == "":
		add("waiting for a slot in %s", groupText(m.GroupKey))
	case x.Parked:
		add("waiting for its ordering key to advance")
	}
	if x.CancelRequested {
		add("cancel requested")
	}
	if x.LastAttempt {
		add("last attempt: %d of %d", m.Attempt, m.MaxAttempts)
	}
	if expired(x) {
		add("expired at %s", api.FormatTime(m.ExpireTime))
	}
	if x.InFlightLimit {
		add("max_in_flight limit reached")
	}
	if x.RateLimit {
		add("rate limit reached")
	}
	return why
}

func outcomeText(m *storage.Message) string {
	switch m.State {
	case storage.StateCompleted:
		return "completed"
	case storage.StateDead:
		return "dead (" + api.DeadReasonName(m.DeadReason) + ")"
	case storage.StateCancelled:
		return "cancelled"
	case storage.StatePending, storage.StateProcessing, storage.StateSettling:
	}
	return "retry"
}

func expired(x *storage.Explanation) bool {
	return !x.Message.ExpireTime.IsZero() && !x.Message.ExpireTime.After(x.Now)
}

func leaseExpired(x *storage.Explanation) bool {
	return x.Message.State == storage.StateProcessing && !x.Settling && !x.Message.LeaseEnd.After(x.Now)
}

// terminal reports whether the message is not expected to be claimed again.
func terminal(x *storage.Explanation) bool {
	finished := x.Message.State != storage.StatePending && x.Message.State != storage.StateProcessing
	return finished || x.CancelRequested || x.LastAttempt || expired(x)
}

func earliest(x *storage.Explanation, claimable bool) time.Time {
	m := &x.Message
	at := x.Now
	switch {
	case claimable:
		return at
	case terminal(x), x.Settling, x.Paused, x.Parked, x.InFlightLimit, x.RateLimit:
		return time.Time{}
	case m.State == storage.StateProcessing:
		at = m.LeaseEnd
	default:
		at = m.ReadyTime
	}
	if !m.ExpireTime.IsZero() && !m.ExpireTime.After(at) {
		return time.Time{}
	}
	return at
}
