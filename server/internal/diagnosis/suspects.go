package diagnosis

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/catalog/counts"
	"github.com/queuebox/queuebox/server/internal/telemetry/history"
	"github.com/queuebox/queuebox/storage"
)

// This file decides which queues are diagnosed although nobody has asked about them, and keeps the
// results. Counts only select the queues. The causes come from Diagnoser.diagnose.

const (
	// A survey examines at most maxExamined queues, and begins no examination after maxExamineTime.
	maxExamined, maxExamineTime = 100, 250 * time.Millisecond
	// The next examinations wait for examinePace times as long as the last ones took.
	examinePace retry.Pace = 40
	// unexaminedGrace is how long a likely suspect may wait for its examination before its diagnosis
	// counts as incomplete.
	unexaminedGrace = time.Minute
)

// suspicion says whether a queue could have a problem other than a fault or a pause.
type suspicion int

const (
	unsuspected suspicion = iota
	// possible means that the queue could suffer from failures that the history does not show: all
	// of its messages are delayed, it has many dead letters, or it has a blocked message, which may be
	// a callback whose members have failed in another queue.
	possible
	likely
)

// verdict is what a replica remembers about a queue that is a suspect or has a problem.
type verdict struct {
	// causes lists the problems of the last diagnosis, apart from faults and a pause, which are known
	// without one. asOf and sampled are the database time and the local time of its sample.
	causes        []api.QueueCause
	asOf, sampled time.Time
	// examined is when the last diagnosis ended, and failed reports that it had no result.
	examined time.Time
	failed   bool
	// The queue has had this suspicion since the time suspected.
	suspicion suspicion
	suspected time.Time
	// dead is the last count of dead letters. A higher one renews the suspicion.
	dead int64
}

// unexamined reports whether the queue has not been examined since it became a suspect.
func (v *verdict) unexamined() bool {
	return v.suspicion != unsuspected && v.examined.Before(v.suspected)
}

// pending reports whether the queue is likely to have a problem that has not been looked for yet.
func (v *verdict) pending() bool { return v.suspicion == likely && v.unexamined() }

// urgent reports whether the queue has a problem or is likely to have one.
func (v *verdict) urgent() bool { return v.suspicion == likely || v.failed || len(v.causes) > 0 }

// due reports whether the queue needs an examination.
func (v *verdict) due(now time.Time) bool {
	if v.urgent() || v.unexamined() {
		return true
	}
	return v.suspicion == possible && now.Sub(v.examined) >= history.RecentSpan
}

// verdicts holds the verdicts by queue id.
type verdicts struct {
	mu      sync.Mutex
	byQueue map[int64]verdict

	next time.Time // the earliest time of the next examinations; only the running survey uses it
}

// update changes the verdict of one queue.
func (vs *verdicts) update(queueID int64, change func(*verdict)) {
	vs.mu.Lock()
	defer vs.mu.Unlock()
	v := vs.byQueue[queueID]
	change(&v)
	vs.byQueue[queueID] = v
}

// remember makes the problems of d its queue's verdict, unless there is one from a later sample.
func (dg *Diagnoser) remember(d *diagnosis) {
	var causes []api.QueueCause
	for _, f := range d.problems {
		known := f.Cause == api.CausePaused || slices.Contains(faultCauses(d.faults), f.Cause)
		if !known && f.Cause != api.CauseDiagnosisIncomplete {
			causes = append(causes, f.Cause)
		}
	}
	now := dg.now()
	dg.verdicts.update(d.queue.ID, func(v *verdict) {
		// Compare local times, because the database clock can be set back.
		if v.sampled.After(d.sampled) {
			return
		}
		v.causes = causes
		v.asOf = d.Now
		v.sampled = d.sampled
		v.examined = now
		v.failed = false
	})
}

// review updates the suspicion of every queue, and returns the verdicts. It runs no statement.
func (dg *Diagnoser) review(queues []counts.Queue, s *shared) map[int64]verdict {
	// Refused messages and rejected events are not among the messages of the queue that they concern.
	setAside := map[string]bool{}
	for name, n := range dg.catalog.Refused.Peek(struct{}{}).Value {
		setAside[name] = n > 0
	}
	for i := range queues {
		q := &queues[i]
		if q.Stats.Live()+q.Stats.Dead > 0 && dg.keepsRejected(q.Name) {
			setAside[strings.TrimSuffix(q.Name, api.RejectedSuffix)] = true
		}
	}

	suspicions := make([]suspicion, len(queues))
	for i := range queues {
		q := &queues[i]
		suspicions[i] = likely
		if !setAside[q.Name] {
			suspicions[i] = suspect(q, s.recent(q.ID))
		}
		if q.Stats.Dead >= manyDead || q.Stats.Blocked > 0 {
			suspicions[i] = max(suspicions[i], possible)
		}
	}

	now := dg.now()
	vs := &dg.verdicts
	vs.mu.Lock()
	defer vs.mu.Unlock()
	kept := map[int64]verdict{}
	for i := range queues {
		q := &queues[i]
		v := vs.byQueue[q.ID]
		moreDead := v.suspicion == possible && q.Stats.Dead > v.dead
		if v.suspicion != suspicions[i] || moreDead {
			v.suspicion = suspicions[i]
			v.suspected = now
		}
		v.dead = q.Stats.Dead
		// Counts cannot clear a problem that was found after they were taken.
		if v.suspicion != unsuspected || (len(v.causes) > 0 && v.asOf.After(q.Stats.AsOf)) {
			kept[q.ID] = v
		}
	}

	vs.byQueue = kept
	return maps.Clone(kept)
}

// suspect reports whether a diagnosis of q could find a problem in its unfinished messages or its
// history. It must cover every rule that can report one.
func suspect(q *counts.Queue, recent history.Series) suspicion {
	st := &q.Stats
	waiting := !st.OldestReady.IsZero() && st.AsOf.Sub(st.OldestReady) > NormalWait
	var running time.Duration
	if !st.OldestClaim.IsZero() {
		running = st.AsOf.Sub(st.OldestClaim)
	}
	stalled := st.Ready+st.LeaseExpired+st.Running == 0
	full := q.MaxMessages > 0 && st.Live() >= q.MaxMessages
	heldUp := st.Blocked > 0 && (stalled || st.Dead > 0 || st.Delayed() > 0 || running > NormalWait || len(PausedGroups(q.Queue)) > 0)
	backlog := !q.Paused && (waiting || st.LeaseExpired > 0 || st.Age(st.OldestBehind) > normalBurst)
	uningested := !st.OldestIncoming.IsZero() && st.AsOf.Sub(st.OldestIncoming) > NormalWait
	mayBeUnhandled := st.Delayed() > 0 && recent.Total().Released > 0
	if backlog || mayBeUnhandled || uningested || full || heldUp || running > 2*q.DefaultLease {
		return likely
	}

	onlyDelayed := stalled && st.Delayed() > 0
	if len(recent.Points) == 0 && !onlyDelayed {
		return unsuspected
	}

	// Apply the rules of the history, and assume the worst about the messages.
	d := diagnosis{
		queue:     *q.Queue,
		recent:    recent,
		delayed:   st.Delayed() > 0,
		blocked:   st.Blocked > 0,
		undelayed: st.Live() - st.Delayed(),
		retrying:  onlyDelayed,
	}
	d.explainFailures()
	d.explainReleases()
	d.explainGrowth()

	switch {
	case len(d.problems) == 0:
		return unsuspected
	case len(d.problems) == 1 && d.problems[0].Cause == api.CauseHighFailureRate && recent.Total().Failed == 0:
		return possible
	default:
		return likely
	}
}

// examineSuspects is the last step of a survey. It diagnoses as many suspects as its budget allows:
// new likely ones first, and then those that have waited longest.
func (dg *Diagnoser) examineSuspects(ctx context.Context, queues []counts.Queue) {
	if dg.now().Before(dg.verdicts.next) {
		return
	}

	s := dg.recentShared(ctx)
	found := dg.review(queues, &s)
	began := dg.now()
	queues = slices.DeleteFunc(queues, func(q counts.Queue) bool {
		v := found[q.ID]
		return !v.due(began)
	})

	turn := func(q *counts.Queue) time.Time {
		v := found[q.ID]
		if v.pending() {
			return time.Time{}
		}
		return cmp.Or(v.examined, v.suspected)
	}
	slices.SortFunc(queues, func(a, b counts.Queue) int {
		return cmp.Or(turn(&a).Compare(turn(&b)), found[a.ID].suspected.Compare(found[b.ID].suspected))
	})
	queues = alternate(queues, found)

	for i := range min(len(queues), maxExamined) {
		_, err := dg.diagnose(ctx, *queues[i].Queue, false)
		now := dg.now()
		if err != nil {
			dg.verdicts.update(queues[i].ID, func(v *verdict) {
				v.examined = now
				v.failed = true
			})
		}

		// The cap keeps a database stall from postponing the next examinations for long.
		took := min(now.Sub(began), 2*maxExamineTime)
		dg.verdicts.next = now.Add(examinePace.After(took))
		if took >= maxExamineTime || errors.Is(err, storage.ErrUnavailable) || ctx.Err() != nil {
			return
		}
	}
}

// alternate gives every other turn to an urgent queue, and otherwise keeps the order. Thousands of
// queues with scheduled messages then cannot hold up a failing queue, nor the reverse.
func alternate(queues []counts.Queue, found map[int64]verdict) []counts.Queue {
	var urgent, others []counts.Queue
	for i := range queues {
		v := found[queues[i].ID]
		if v.urgent() {
			urgent = append(urgent, queues[i])
		} else {
			others = append(others, queues[i])
		}
	}
	pairs := min(len(urgent), len(others))
	turns := make([]counts.Queue, 0, len(queues))
	for i := range pairs {
		turns = append(turns, urgent[i], others[i])
	}
	return slices.Concat(turns, urgent[pairs:], others[pairs:])
}
