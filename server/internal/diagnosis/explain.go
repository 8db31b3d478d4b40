package diagnosis

import (
	"context"
	"fmt"
	"strings"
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
	var x messageFacts
	if x.Explanation, err = dg.db.Explain(call, ref); err != nil {
		return Explanation{}, err
	}
	dg.db.Clock.Observe(x.Now, dg.now())
	if err := dg.findFlow(ctx, t.Queue, &x); err != nil {
		return Explanation{}, err
	}
	return explain(&x), nil
}

// messageFacts holds what is known about one message.
type messageFacts struct {
	storage.Explanation

	groupPaused bool
	batch       *awaited // set if the message waits for a batch
}

// findFlow adds the facts about the group and the awaited batch of a message in the named queue.
func (dg *Diagnoser) findFlow(ctx context.Context, queue string, x *messageFacts) (err error) {
	m := &x.Message
	if m.InGroup() {
		q, _, err := dg.catalog.Find(ctx, queue)
		if err != nil {
			return err
		}
		x.groupPaused = q.GroupLimits()(m.GroupKey).Paused
	}
	if m.State != storage.StatePending || !m.Flow.Waits() {
		return nil
	}
	if x.batch, err = dg.readBatch(ctx, queue, m, nesting{}); err != nil || x.batch == nil {
		return err
	}
	if x.batch.held() {
		return dg.findDeadMember(ctx, x.batch)
	}
	return dg.findIncomingMembers(ctx, x.batch)
}

func explain(x *messageFacts) Explanation {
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

func blockers(x *messageFacts) []string {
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
	cause, since, unhandled := api.Unhandled(m)
	switch {
	case live && m.WorkerID == "":
		add("leased by an unnamed worker until %s", api.FormatTime(m.LeaseEnd))
	case live:
		add("leased by %q until %s", m.WorkerID, api.FormatTime(m.LeaseEnd))
	case m.State == storage.StatePending && m.ReadyTime.After(x.Now) && unhandled:
		add("unhandled since %s, delayed until %s: %s", api.FormatTime(since), api.FormatTime(m.ReadyTime), quoteText(shortError(cause), maxQuoted))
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
	case x.batch != nil && x.batch.held():
		add("%s. %s", x.batch.text(), strings.TrimSuffix(x.batch.decisions(), "."))
	case x.batch != nil:
		add("%s", x.batch.text())
	case needsSlot(x) && !x.groupPaused:
		add("waiting for a slot in %s", groupText(m.GroupKey))
	case x.Parked && !m.InGroup():
		add("waiting for its ordering key to advance")
	}
	if x.groupPaused && !live {
		add("%s is paused", groupText(m.GroupKey))
	}

	if replaced(x) {
		add("replaced by message %s", wireid.Message(m.Flow.ReplacedBy))
	} else if x.CancelRequested {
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
		if m.ReasonCode == api.CodeResultDropped {
			return "completed (result dropped)"
		}
		return "completed"
	case storage.StateDead:
		return "dead (" + api.DeadReasonName(m.DeadReason) + ")"
	case storage.StateCancelled:
		return "cancelled"
	case storage.StatePending, storage.StateProcessing, storage.StateSettling:
	}
	return "retry"
}

func expired(x *messageFacts) bool {
	return !x.Message.ExpireTime.IsZero() && !x.Message.ExpireTime.After(x.Now)
}

func leaseExpired(x *messageFacts) bool {
	return x.Message.State == storage.StateProcessing && !x.Settling && !x.Message.LeaseEnd.After(x.Now)
}

// needsSlot reports whether the message is a due member that its group has yet to admit. A member
// whose lease has expired must be admitted again.
func needsSlot(x *messageFacts) bool {
	due := !x.Message.ReadyTime.After(x.Now)
	return x.Message.InGroup() && ((x.Parked && due) || (leaseExpired(x) && !terminal(x)))
}

// replaced reports whether a newer version has superseded the message, which is then not retried.
func replaced(x *messageFacts) bool { return x.Message.Flow.ReplacedBy != storage.Ref{} }

// terminal reports whether the message is not expected to be claimed again.
func terminal(x *messageFacts) bool {
	finished := x.Message.State != storage.StatePending && x.Message.State != storage.StateProcessing
	return finished || x.CancelRequested || replaced(x) || x.LastAttempt || expired(x)
}

func earliest(x *messageFacts, claimable bool) time.Time {
	m := &x.Message
	at := x.Now
	switch {
	case claimable:
		return at
	case terminal(x), x.Settling, x.Paused, x.groupPaused, x.Parked, needsSlot(x), x.InFlightLimit, x.RateLimit:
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
