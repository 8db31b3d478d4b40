// Package monitor caches what the pages of the console show about queues. All users share its
// results, so more users do not cause more counting. A result is usually a few seconds old, and
// older if it is expensive to compute. The Monitor calls the broker only as a result of a call.
//
// The Monitor fills its caches as a principal that may observe every queue. Each exported method
// must therefore begin with a broker call that authorizes the user.
package monitor

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/queuebox/queuebox/internal/costcache"
	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/diagnosis"
	"github.com/queuebox/queuebox/server/internal/telemetry/history"
	"github.com/queuebox/queuebox/storage"
)

const (
	// minTTL is the minimum time for which a result is cached.
	minTTL = 2500 * time.Millisecond
	// maxLoads limits how many queue summaries, histories and batches of dead letters are read at once.
	maxLoads = 2
	// summaryExamples is the maximum length of the lists of examples in a QueueSummary.
	summaryExamples = 5
)

// Monitor holds the caches of one console.
type Monitor struct {
	access    *access.Control
	admin     *admin.Admin
	diagnoser *diagnosis.Diagnoser
	self      access.Caller

	summaries   costcache.Cache[queueKey, QueueSummary]
	deadLetters costcache.Cache[queueKey, DeadLetters]
	histories   costcache.Cache[historyKey, history.Series]
	ranking     costcache.Cache[struct{}, ranking]
	loads       chan struct{} // semaphore for maxLoads
}

// queueKey includes the id, so that a queue does not inherit the results of a deleted namesake.
type queueKey struct {
	id   int64
	name string
}

// New returns a Monitor with empty caches. recovered converts a panic to an error.
func New(ac *access.Control, a *admin.Admin, dg *diagnosis.Diagnoser, recovered func(any) error) *Monitor {
	p := auth.Unrestricted("(console)")
	p.Grants[0].Role = auth.Observer
	m := &Monitor{access: ac, admin: a, diagnoser: dg, self: access.Caller{Principal: p}, loads: make(chan struct{}, maxLoads)}
	now := time.Now //nolint:forbidigo // measures intervals only; never compared with a stored time
	m.summaries = costcache.Cache[queueKey, QueueSummary]{Load: m.summarize, MinTTL: minTTL, Now: now, Recovered: recovered}
	m.deadLetters = costcache.Cache[queueKey, DeadLetters]{
		Load: m.loadDeadLetters, MinTTL: 2 * minTTL, RowTTL: 2 * time.Millisecond, Now: now, Recovered: recovered,
	}
	m.histories = costcache.Cache[historyKey, history.Series]{Load: m.loadHistory, MinTTL: 2 * minTTL, Now: now, Recovered: recovered}
	m.ranking = costcache.Cache[struct{}, ranking]{Load: m.rank, MinTTL: minTTL, RowTTL: time.Millisecond, Now: now, Recovered: recovered}
	return m
}

// QueueSummary is the recent state of one queue. Callers must not modify its slices.
type QueueSummary struct {
	// ID is 0 if the queue does not exist. [Monitor.Overview] can list such a queue if workers are
	// waiting for its messages.
	ID     int64
	Name   string
	Paused bool
	// Stats.AsOf is zero if the queue has not been counted yet.
	Stats storage.QueueStats
	// Findings and Warnings are as in the result of ExplainQueue. Findings is empty
	// until a recent summary has been computed.
	Findings []diagnosis.QueueFinding
	Warnings []string
	// Workers has at most 1,000 elements.
	Workers []diagnosis.WorkerInfo
	// Running lists up to five leased messages, longest-running first.
	Running []storage.SampledMessage
	// BlockedKeys lists up to five ordering keys in which one message waits for another. Keys
	// blocked by a dead letter come first.
	BlockedKeys []storage.BlockedKey
	// Groups lists up to five groups, largest first.
	Groups []diagnosis.Group
	// Recent is the history of the last 15 minutes. It has no points if it is not available.
	Recent history.Series
}

// HasProblem reports whether any of s.Findings is a problem.
func (s *QueueSummary) HasProblem() bool { return len(s.Findings) > 0 && s.Findings[0].Problem }

// QueueSummary returns the recent state of an existing queue and the current database time. If no
// recent summary is cached, it waits up to a second for one.
func (m *Monitor) QueueSummary(ctx context.Context, c access.Caller, queue string) (_ QueueSummary, now time.Time, _ error) {
	q, err := m.admin.GetQueue(ctx, c, queue)
	if err != nil {
		return QueueSummary{}, now, err
	}
	summaries, err := m.summaries.Recent(ctx, queueKey{q.ID, q.Name})
	if err != nil {
		return QueueSummary{}, now, err
	}
	s := summaries[0]
	s.ID = q.ID
	s.Name = q.Name
	s.Paused = q.Paused
	info, err := m.admin.Info(ctx, m.self)
	return s, info.Now, err
}

// Refresh updates the results after the caller has created, changed or deleted a queue or its
// messages. It waits up to a second. A slower update continues in the background, and one that
// fails leaves the previous results. It does not group dead letters again; see [Monitor.Regroup].
func (m *Monitor) Refresh(ctx context.Context, c access.Caller, queue string) error {
	q, err := m.admin.GetQueue(ctx, c, queue)
	deleted := err != nil && api.AsError(err).Reason == api.ReasonQueueNotFound
	if err != nil && !deleted {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, costcache.Wait)
	defer cancel()
	if deleted {
		_, _ = m.ranking.Reload(ctx, struct{}{})
		return nil
	}
	_, _ = m.summaries.Reload(ctx, queueKey{q.ID, q.Name})
	_, _ = m.ranking.Reload(ctx, struct{}{})
	return nil
}

// summarize loads an entry of m.summaries. Its wait for m.loads counts toward the cost of the
// entry, so each summary is refreshed less often when users watch many queues.
func (m *Monitor) summarize(ctx context.Context, key queueKey) (QueueSummary, int64, error) {
	m.loads <- struct{}{}
	defer func() { <-m.loads }()
	st, err := m.diagnoser.QueueStatus(ctx, m.self, key.name)
	if err != nil {
		return QueueSummary{}, 0, err
	}
	slices.SortStableFunc(st.BlockedKeys, func(a, b storage.BlockedKey) int {
		return cmp.Or(trueFirst(a.State == storage.StateDead, b.State == storage.StateDead), cmp.Compare(a.Head.Position, b.Head.Position))
	})
	s := QueueSummary{
		ID: st.ID, Name: st.Name, Paused: st.Paused, Stats: st.Stats, Findings: st.Findings, Warnings: st.Warnings, Workers: st.Workers,
		Running:     slices.Clone(st.Leased[:min(len(st.Leased), summaryExamples)]),
		BlockedKeys: slices.Clone(st.BlockedKeys[:min(len(st.BlockedKeys), summaryExamples)]),
		Groups:      slices.Clone(st.Groups[:min(len(st.Groups), summaryExamples)]),
		Recent:      st.Recent,
	}
	return s, 0, nil
}

type historyKey struct {
	queueKey

	span time.Duration
}

// History returns the last span of a queue's history. The result has no points if the history
// cannot be read within a second. Callers must not modify it, and must use only a few spans.
func (m *Monitor) History(ctx context.Context, c access.Caller, queue string, span time.Duration) (history.Series, error) {
	q, err := m.admin.GetQueue(ctx, c, queue)
	if err != nil {
		return history.Series{}, err
	}
	key := historyKey{queueKey{q.ID, q.Name}, span}
	_, _ = m.histories.Recent(ctx, key) // the rest of a page is useful without the history
	return m.histories.Peek(key).Value, nil
}

func (m *Monitor) loadHistory(ctx context.Context, key historyKey) (history.Series, int64, error) {
	m.loads <- struct{}{}
	defer func() { <-m.loads }()
	h, err := m.diagnoser.QueueHistory(ctx, m.self, key.name, key.span)
	return h, 0, err
}
