package diagnosis

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/queuebox/queuebox/internal/costcache"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/catalog/counts"
	"github.com/queuebox/queuebox/server/internal/store/gate"
	"github.com/queuebox/queuebox/server/internal/telemetry"
	"github.com/queuebox/queuebox/server/internal/telemetry/fault"
	"github.com/queuebox/queuebox/server/internal/telemetry/history"
	"github.com/queuebox/queuebox/storage"
)

// This file applies ExplainQueue's rules to all queues at once, for the console's overview and for
// queuebox_problem. It reads no messages and asks for no worker reports (M9).

// Urgency ranks the queues of an overview.
type Urgency int

// The levels of Urgency, lowest first.
const (
	UrgencyNone Urgency = iota
	// UrgencyReplica means that the queue's only problems are those of a whole replica.
	UrgencyReplica
	// UrgencyWaiting means that messages are held up, or may be.
	UrgencyWaiting
	// UrgencyFailing means that the queue's history shows a problem, or that it has a [Fault].
	UrgencyFailing
)

// DiagnosedQueue is a queue, its latest counts and the urgency of its problems.
type DiagnosedQueue struct {
	counts.Queue

	Urgency Urgency
	causes  []api.QueueCause // the queue's own problems
}

// shared holds what the replicas share about all queues.
type shared struct {
	history *history.Snapshot // nil if it could not be read
	faults  []fault.Record
	// complete reports that both were read.
	complete bool
	// idlePoll identifies the poll interval of an idle replica in which they were read.
	idlePoll time.Time
}

// problemState is what the diagnosis of all queues keeps between calls.
type problemState struct {
	shared costcache.Cache[struct{}, shared]

	mu sync.Mutex
	// retryBy holds the time by which a queue's failed messages will have been retried.
	retryBy map[int64]time.Time
}

func (dg *Diagnoser) readShared(ctx context.Context) shared {
	recent, historyErr := dg.recentHistory.Get(ctx, struct{}{})
	faults, faultsErr := dg.remoteFaults.Get(ctx, struct{}{})
	return shared{history: recent, faults: faults, complete: historyErr == nil && faultsErr == nil}
}

func (dg *Diagnoser) loadShared(ctx context.Context, _ struct{}) (shared, int64, error) {
	poll := dg.idlePoll()
	s := dg.readShared(gate.With(ctx, gate.User{})) // all principals wait for it
	s.idlePoll = poll
	return s, 0, nil
}

func (dg *Diagnoser) idlePoll() (at time.Time) {
	if dg.db.Idle != nil {
		at, _ = dg.db.Idle.NextPoll()
	}
	return at
}

// recentShared returns the previous value if ctx ends before a new one is read. An idle replica
// reads once per poll interval (D18).
func (dg *Diagnoser) recentShared(ctx context.Context) shared {
	s := dg.problems.shared.Peek(struct{}{}).Value
	if !s.complete || s.idlePoll.IsZero() || !s.idlePoll.Equal(dg.idlePoll()) {
		s, _ = dg.problems.shared.Get(ctx, struct{}{}, true)
	}
	return s
}

// currentFaults returns the faults of all replicas by queue.
func (dg *Diagnoser) currentFaults(s *shared) map[string][]fault.Report {
	byQueue := map[string][]fault.Report{}
	all := dg.faults.With(s.faults)
	for i := range all {
		if all[i].Current {
			byQueue[all[i].Queue] = append(byQueue[all[i].Queue], all[i])
		}
	}
	return byQueue
}

// findHealth adds the queue's history and faults to d.
func (dg *Diagnoser) findHealth(ctx context.Context, d *diagnosis) error {
	s := dg.readShared(ctx)
	faults := dg.currentFaults(&s)
	d.faults = slices.Concat(faults[d.queue.Name], faults[""])
	d.incomplete = !s.complete
	d.delayed = !d.NextDelayed.ReadyTime.IsZero()
	d.blocked = len(d.Keys) > 0 || slices.ContainsFunc(d.groups, func(g Group) bool { return g.Waiting > 0 })
	if s.history != nil {
		d.recent = s.history.Queue(d.queue.ID, 0)
	}
	if _, ok := growth(d.recent); ok {
		st, err := dg.catalog.Counts.Stats(ctx, d.queue.ID)
		d.undelayed = st.Live() - st.Delayed
		if err != nil {
			d.undelayed = math.MaxInt64 // a backlog may be too large to count
		}
	}
	call, cancel := dg.db.Statement(ctx)
	defer cancel()
	if lost := d.recent.Last(maxGap).Total().LastLost; lost != 0 && d.Ready > 0 {
		page, _ := dg.db.ListMessages(call, storage.ListMessagesParams{QueueID: d.queue.ID, Before: lost + 1, Limit: 1}) // the name is optional
		if ms := page.Messages; len(ms) > 0 && ms[0].State == storage.StateProcessing && ms[0].LeaseEnd.Before(d.Now) {
			d.lostBy = ms[0].WorkerID
		}
	}
	if s.history == nil || !d.delayed || d.Ready > 0 || len(d.Leased) > 0 {
		return ctx.Err()
	}
	m, err := dg.db.GetMessage(call, d.NextDelayed.Ref, false)
	if n := len(m.FailedAttempts) - 1; n >= 0 && !m.FailedAttempts[n].EndTime.Before(m.ClaimTime) { // not released since
		d.retrying = d.since(m.FailedAttempts[0].EndTime) >= sustained
		d.retryError = m.FailedAttempts[n].Error
		if d.retrying && n == 0 { // one failed attempt of one message is not a failure rate
			st, countErr := dg.catalog.Counts.Stats(ctx, d.queue.ID)
			d.retrying = countErr != nil || st.Delayed > 1
		}
	}
	if errors.Is(err, storage.ErrMessageNotFound) {
		return nil
	}
	return err
}

// diagnoseAll diagnoses every listed queue from its counts, history and faults.
func (dg *Diagnoser) diagnoseAll(queues []counts.Queue, s *shared, faults map[string][]fault.Report) []DiagnosedQueue {
	p := &dg.problems
	refused := dg.catalog.Refused.Peek(struct{}{}).Value
	kept := map[string]bool{} // whether each queue for rejected events has any
	for i := range queues {
		if q := &queues[i]; dg.keepsRejected(q.Name) {
			kept[q.Name] = q.Stats.Live()+q.Stats.Dead > 0
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	all := make([]DiagnosedQueue, len(queues))
	retryBy := map[int64]time.Time{}
	now := dg.now()
	for i := range queues {
		q, st := &all[i], &queues[i].Stats
		q.Queue = queues[i]
		d := diagnosis{queue: *q.Queue.Queue, faults: faults[q.Name], refused: QueueFinding{Cause: api.CauseRefusedMessages, Problem: refused[q.Name] > 0}}
		if s.history != nil && s.history.Has(q.ID) {
			d.recent = s.history.Queue(q.ID, 0)
		}
		d.rejected = QueueFinding{Cause: api.CauseSourceRejecting, Problem: kept[q.Name] || kept[q.Name+api.RejectedSuffix]}
		_, d.keepsRejected = kept[q.Name]
		d.estimate(st)
		// Counts do not tell retries from other delays. Assume retries if there were enough of them,
		// and remember that, because a backoff can outlast the history.
		sum := d.recent.Total()
		remembered := p.retryBy[q.ID]
		retries := d.delayed && sum.Failed > 1 && st.Delayed <= sum.Failed-sum.Dead && leavesRetries(&sum)
		d.retrying = d.delayed && st.Ready+st.Leased == 0 && (remembered.After(now) || retries && d.recent.Last(sustained).Total().Failed == 0)
		d.explain()
		for _, f := range d.problems {
			q.causes = append(q.causes, f.Cause)
		}
		if retries && slices.Contains(q.causes, api.CauseHighFailureRate) {
			retryBy[q.ID] = now.Add(q.Retry.Max)
		} else if d.delayed && sum.Completed == 0 && remembered.After(now) {
			retryBy[q.ID] = remembered
		}
		switch {
		case slices.ContainsFunc(d.faults, func(f fault.Report) bool { return !f.Notice }), slices.ContainsFunc(q.causes, api.QueueCause.Failing):
			q.Urgency = UrgencyFailing
		case len(q.causes) > 0 || d.mayBlockKeys(st) && !d.keepsRejected:
			q.Urgency = UrgencyWaiting
		case len(faults[""]) > 0 || !s.complete:
			q.Urgency = UrgencyReplica
		}
	}
	p.retryBy = retryBy
	return all
}

// estimate fills in d from counts and d.recent, in place of a sample and the list of workers.
func (d *diagnosis) estimate(st *storage.QueueStats) {
	d.Now = st.AsOf
	d.size = st.Live()
	d.undelayed = st.Live() - st.Delayed
	d.delayed = st.Delayed > 0
	d.blocked = st.Blocked > 0
	if !st.OldestClaim.IsZero() {
		d.Leased = []storage.SampledMessage{{ClaimTime: st.OldestClaim}}
	}
	if st.OldestReady.IsZero() || d.since(st.OldestReady) <= NormalWait {
		return // a worker may be about to claim the messages
	}
	d.Ready = st.Ready + st.LeaseExpired
	d.OldestReady.ReadyTime = st.OldestReady
	q := &d.queue
	claimed := d.recent.Last(time.Minute).Total().Claimed
	d.inFlightLimit = q.MaxInFlight > 0 && st.Leased >= int64(q.MaxInFlight)
	d.rateLimit = q.MaxClaimsPerSecond > 0 && claimed >= int64(q.MaxClaimsPerSecond*time.Minute.Seconds()/2)
	if claimed > 0 || st.Leased > 0 || d.rateLimit {
		d.workers = []WorkerInfo{{Connected: true}}
	}
}

// mayBlockKeys reports whether explainKeys or explainGroups could find a problem. Only a sample of
// the messages can tell.
func (d *diagnosis) mayBlockKeys(st *storage.QueueStats) bool {
	slow := len(d.Leased) > 0 && d.since(d.Leased[0].ClaimTime) > NormalWait
	return d.blocked && (st.Ready+st.Leased == 0 || slow || d.queue.Ordering == storage.OrderingBlockOnDead && st.Dead > 0)
}

// problemsByLabel returns the values of queuebox_problem. Up to Config.QueueLabels queues get their
// own label, the most urgent first. The empty label is for the problems of a whole replica.
func (dg *Diagnoser) problemsByLabel(s *shared) map[string]map[api.QueueCause]float64 {
	// The causes that have alerts are always exported, so that a query can tell a healthy server from
	// a missing metric.
	faults := dg.currentFaults(s)
	replica := map[api.QueueCause]float64{}
	for _, cause := range api.Causes() {
		if cause.Alerts() {
			replica[cause] = 0
		}
	}
	if !s.complete {
		replica[api.CauseDiagnosisIncomplete] = 1
	}
	for i := range faults[""] {
		replica[faults[""][i].Cause] = 1
	}
	queues, _ := dg.catalog.Counts.Queues()
	unlisted := maps.Clone(faults) // a fault's queue need not exist
	for i := range queues {
		delete(unlisted, queues[i].Name)
	}
	for name := range unlisted {
		if name != "" {
			queues = append(queues, counts.Queue{Queue: &storage.Queue{Name: name}})
		}
	}
	all := slices.DeleteFunc(dg.diagnoseAll(queues, s, faults), func(q DiagnosedQueue) bool { return len(q.causes) == 0 })
	slices.SortFunc(all, func(a, b DiagnosedQueue) int {
		return cmp.Or(cmp.Compare(b.Urgency, a.Urgency), cmp.Compare(a.Name, b.Name))
	})
	byLabel := map[string]map[api.QueueCause]float64{"": replica, telemetry.OtherQueues: {}}
	for i := range all {
		label := telemetry.OtherQueues
		if i < dg.cfg.QueueLabels {
			label = all[i].Name
			byLabel[label] = map[api.QueueCause]float64{}
		}
		for _, cause := range slices.Compact(slices.Sorted(slices.Values(all[i].causes))) {
			byLabel[label][cause]++
		}
	}
	return byLabel
}
