package relay

import (
	"context"
	"time"

	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/store"
	"github.com/queuebox/queuebox/storage"
)

// A waiting message is tried again after a quarter of the time that it has waited, within these
// bounds. The lower bound lets the other replicas' polls learn when the message is due.
const minRecheck, maxRecheck = 2 * time.Second, time.Minute

const (
	// recheckSpacing spreads out the tries of a backlog, which leaves room for other messages.
	recheckSpacing = 20 * time.Millisecond
	// minRechecks is the number of tries for which a grace period has room despite a backlog.
	minRechecks = 8
)

// awaitRollout returns s, unless s dead-letters m for a reason that another configuration may not
// have. Until m's grace period ends, it then returns a release that shows the error.
func (w *worker) awaitRollout(ctx context.Context, m *storage.Message, s broker.Settlement) broker.Settlement {
	if s.ReasonCode != CodeNoRoute && s.ReasonCode != CodeExpressionFailed && s.ReasonCode != CodeInvalidAddress {
		return s
	}
	_, since, ok := api.Unhandled(m)
	if !ok {
		since = m.ReadyTime
	}
	start := w.graceStart(ctx, m, since)
	loaded := m.ClaimTime.Add(-w.relay.now().Sub(*w.relay.loaded.Load())) // in database time
	remaining := w.gracePeriod - max(0, m.ClaimTime.Sub(api.Later(start, loaded)))
	if remaining <= 0 {
		return s
	}
	waited := m.ClaimTime.Sub(api.Later(since, loaded))
	return broker.Settlement{
		Action:         storage.ActionRelease,
		Delay:          min(w.recheckDelay(waited), remaining),
		UnhandledError: s.ReasonCode + ": " + s.Error,
		UnhandledSince: since,
	}
}

// graceStart returns when the grace period of m begins, unless the configuration is newer. ready is
// when m became ready for its current wait.
func (w *worker) graceStart(ctx context.Context, m *storage.Message, ready time.Time) time.Time {
	if m.OrderingKey == "" {
		return ready // it accounts for a delay or a redrive
	}
	// Within a key, the ready time includes the waits of earlier messages, which must not add up. A
	// redrive counts for every key, because a message does not show that one has unblocked it.
	redriven := w.relay.db.LastRepair(ctx, m.Ref.QueueID, store.RepairRedrive)
	if redriven.After(ready) {
		redriven = ready // a series of redrives must not keep a message waiting
	}
	return api.Later(m.CreateTime, redriven)
}

// recheckDelay returns the time until the next try of a message that has waited for the given time.
func (w *worker) recheckDelay(waited time.Duration) time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	now := w.relay.now()
	longest := min(w.gracePeriod, time.Hour) / minRechecks
	backlog := min(max(0, w.rechecksEnd.Sub(now))+recheckSpacing, longest)
	w.rechecksEnd = now.Add(backlog)
	return max(minRecheck, backlog, min(waited/4, maxRecheck, longest))
}
