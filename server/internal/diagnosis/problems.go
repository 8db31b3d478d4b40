package diagnosis

import (
	"cmp"
	"slices"
	"time"
	"unicode/utf8"

	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/catalog/counts"
	"github.com/queuebox/queuebox/server/internal/telemetry"
	"github.com/queuebox/queuebox/server/internal/telemetry/fault"
	"github.com/queuebox/queuebox/storage"
)

// This file reports the verdicts and faults of all queues at once, for the console's overview and
// for queuebox_problem. It reads no messages.

// Urgency ranks the queues of an overview.
type Urgency int

// The levels of Urgency, lowest first.
const (
	UrgencyNone Urgency = iota
	// UrgencyReplica means that the queue's only problems are those of a whole replica.
	UrgencyReplica
	// UrgencyWaiting means that messages are held up, or may be.
	UrgencyWaiting
	// UrgencyFailing means that the queue has a fault, or a problem that is [api.QueueCause.Failing].
	UrgencyFailing
)

// DiagnosedQueue is a queue, its latest counts and the urgency of its problems.
type DiagnosedQueue struct {
	counts.Queue

	Urgency Urgency
	causes  []api.QueueCause // the queue's own problems
}

// withProblems adds its verdict and its faults to every queue.
func (dg *Diagnoser) withProblems(queues []counts.Queue, s *shared, faults map[string][]fault.Report) []DiagnosedQueue {
	found := dg.review(queues, s)
	replicaProblem := len(faultCauses(faults[""])) > 0 || !s.complete
	now := dg.now()
	all := make([]DiagnosedQueue, len(queues))
	for i := range queues {
		v := found[queues[i].ID]
		all[i] = diagnosed(&queues[i], &v, faults[queues[i].Name], now)
		if replicaProblem {
			all[i].Urgency = max(all[i].Urgency, UrgencyReplica)
		}
	}
	return all
}

// diagnosed combines a queue's verdict with its current faults and its pause state.
func diagnosed(q *counts.Queue, v *verdict, faults []fault.Report, now time.Time) DiagnosedQueue {
	out := DiagnosedQueue{Queue: *q, causes: faultCauses(faults)}
	failing := len(out.causes) > 0 || slices.ContainsFunc(v.causes, api.QueueCause.Failing)
	out.causes = append(out.causes, v.causes...)
	if q.Paused {
		out.causes = append(out.causes, api.CausePaused)
	}
	if v.failed || (v.pending() && now.Sub(v.suspected) >= unexaminedGrace) {
		out.causes = append(out.causes, api.CauseDiagnosisIncomplete)
	}
	if failing {
		out.Urgency = UrgencyFailing
	} else if len(out.causes) > 0 || v.pending() {
		out.Urgency = UrgencyWaiting
	}
	return out
}

// missingQueues returns the queues that are not listed but have faults or refused messages.
func (dg *Diagnoser) missingQueues(listed []counts.Queue, faults map[string][]fault.Report) []DiagnosedQueue {
	missing := map[string]verdict{}
	for name := range faults {
		missing[name] = verdict{}
	}
	for name := range dg.catalog.Refused.Peek(struct{}{}).Value {
		missing[name] = verdict{causes: []api.QueueCause{api.CauseRefusedMessages}}
	}
	delete(missing, "") // the faults of a whole replica
	for i := range listed {
		delete(missing, listed[i].Name)
	}
	all := make([]DiagnosedQueue, 0, len(missing))
	for name, v := range missing {
		all = append(all, diagnosed(&counts.Queue{Queue: &storage.Queue{Name: name}}, &v, faults[name], dg.now()))
	}
	return all
}

// problemsByLabel returns the values of queuebox_problem. Up to Config.QueueLabels queues get their
// own label, the most urgent first. The empty label is for the problems of a whole replica.
func (dg *Diagnoser) problemsByLabel(s *shared) map[string]map[api.QueueCause]float64 {
	// The causes that have alerts are always exported, so that a query can tell a healthy server from
	// a missing metric.
	replica := map[api.QueueCause]float64{}
	for _, cause := range api.Causes() {
		if cause.Alerts() {
			replica[cause] = 0
		}
	}
	if !s.complete {
		replica[api.CauseDiagnosisIncomplete] = 1
	}
	faults := dg.currentFaults(s)
	for _, cause := range faultCauses(faults[""]) {
		replica[cause] = 1
	}

	queues, _ := dg.catalog.Counts.Queues()
	all := slices.Concat(dg.withProblems(queues, s, faults), dg.missingQueues(queues, faults))
	all = slices.DeleteFunc(all, func(q DiagnosedQueue) bool { return len(q.causes) == 0 })
	slices.SortFunc(all, func(a, b DiagnosedQueue) int {
		return cmp.Or(cmp.Compare(b.Urgency, a.Urgency), cmp.Compare(a.Name, b.Name))
	})

	byLabel := map[string]map[api.QueueCause]float64{"": replica, telemetry.OtherQueues: {}}
	for i := range all {
		label := all[i].Name
		// A refused message can name any queue, so the name need not be a valid or unused label.
		if i >= dg.cfg.QueueLabels || byLabel[label] != nil || !utf8.ValidString(label) {
			label = telemetry.OtherQueues
		} else {
			byLabel[label] = map[api.QueueCause]float64{}
		}
		for _, cause := range slices.Compact(slices.Sorted(slices.Values(all[i].causes))) {
			byLabel[label][cause]++
		}
	}
	return byLabel
}
