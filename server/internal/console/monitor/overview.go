package monitor

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/catalog/counts"
	"github.com/queuebox/queuebox/server/internal/diagnosis"
	"github.com/queuebox/queuebox/storage"
)

// maxOverviewPage is the maximum and default number of queues in an [Overview].
const maxOverviewPage = 25

// OverviewOrder selects and sorts the queues of an [Overview].
type OverviewOrder int

const (
	// ProblemsFirst sorts the queues by their [diagnosis.Urgency], highest first, and then by name.
	ProblemsFirst OverviewOrder = iota
	// LargestFirst sorts the queues by their number of unfinished messages, highest first.
	LargestFirst
	// MostDeadFirst lists only the queues with dead letters, starting with the queue that has the
	// most.
	MostDeadFirst
	// WithWorkers lists only the queues that have workers, by name. It includes queues that workers
	// are waiting for but that do not exist. With this order, Overview may wait about 2 seconds for
	// the other replicas to report their workers.
	WithWorkers
)

// OverviewRequest selects a page of queues.
type OverviewRequest struct {
	Order OverviewOrder
	// Search, if set, selects the queues whose names contain it. It is case-sensitive.
	Search string
	// Only, if not nil, selects the queues that it maps to true.
	Only map[string]bool
	// Offset is the number of queues to skip. Size defaults to 25, which is also its maximum.
	Offset, Size int
}

// Overview describes a page of queues and totals for all the queues that match a request.
type Overview struct {
	Queues []QueueSummary
	// Total is the number of matching queues. Among these, Problems counts the queues that need
	// attention, and Uncounted counts those that Stats does not include yet.
	Total, Problems, Uncounted int
	// Stats sums the counts of the matching queues. Its AsOf is the time of the oldest count.
	Stats storage.QueueStats
	// Refused holds the number of refused messages of up to 25 matching queues, which need not exist.
	Refused map[string]int64
	// Loading reports that the result is incomplete, because the Monitor is still reading the list
	// of queues from the database.
	Loading bool
	Now     time.Time
}

// Overview returns a page of the queues on which the caller has the observer role. It computes a
// [QueueSummary] only for the queues on the page. The order and totals come from cached message
// counts of all queues. With 10,000 queues, refreshing those counts takes minutes.
func (m *Monitor) Overview(ctx context.Context, c access.Caller, r OverviewRequest) (out Overview, _ error) {
	permitted, err := m.access.Observable(ctx, c)
	if err != nil {
		return out, err
	}
	if r.Size <= 0 || r.Size > maxOverviewPage {
		r.Size = maxOverviewPage
	}

	rankings, err := m.ranking.Recent(ctx, struct{}{})
	if err != nil {
		return out, err
	}
	candidates, err := m.candidates(ctx, &rankings[0], r.Order)
	if err != nil {
		return out, err
	}

	var page []*diagnosis.DiagnosedQueue
	for _, q := range candidates {
		if !strings.Contains(q.Name, r.Search) || (r.Only != nil && !r.Only[q.Name]) || !permitted(q.Name) {
			continue
		}
		if out.Total >= r.Offset && len(page) < r.Size {
			page = append(page, q)
		} else {
			out.add(&q.Stats, q.Urgency > diagnosis.UrgencyNone)
		}
		out.Total++
	}

	if out.Queues, err = m.summarizePage(ctx, page); err != nil {
		return out, err
	}
	for i, q := range page {
		s := &out.Queues[i]
		out.add(&s.Stats, s.HasProblem() || (len(s.Findings) == 0 && q.Urgency > diagnosis.UrgencyNone))
	}
	if r.Order == ProblemsFirst {
		slices.SortStableFunc(out.Queues, func(a, b QueueSummary) int { return trueFirst(a.HasProblem(), b.HasProblem()) })
	}

	out.Refused = map[string]int64{}
	for _, name := range slices.Sorted(maps.Keys(rankings[0].refused)) {
		if strings.Contains(name, r.Search) && permitted(name) && len(out.Refused) < maxOverviewPage {
			out.Refused[name] = rankings[0].refused[name]
		}
	}

	out.Loading = rankings[0].byName == nil
	info, err := m.admin.Info(ctx, m.self)
	out.Now = info.Now
	return out, err
}

// add includes one queue in the totals.
func (o *Overview) add(st *storage.QueueStats, problem bool) {
	if problem {
		o.Problems++
	}
	if st.AsOf.IsZero() {
		o.Uncounted++
		return
	}
	sum := &o.Stats
	sum.Ready += st.Ready
	sum.Scheduled += st.Scheduled
	sum.Retrying += st.Retrying
	sum.Blocked += st.Blocked
	sum.Running += st.Running
	sum.LeaseExpired += st.LeaseExpired
	sum.Dead += st.Dead
	sum.Estimated |= st.Estimated
	if sum.AsOf.IsZero() || st.AsOf.Before(sum.AsOf) {
		sum.AsOf = st.AsOf
	}
}

// candidates returns the queues that the given sort order lists. The caller filters them by name
// and permission.
func (m *Monitor) candidates(ctx context.Context, r *ranking, order OverviewOrder) ([]*diagnosis.DiagnosedQueue, error) {
	if order != WithWorkers {
		return r.sorted[order], nil
	}
	names, err := m.diagnoser.QueuesInUse(ctx, m.self)
	queues := map[string]*diagnosis.DiagnosedQueue{}
	for _, name := range names {
		queues[name] = cmp.Or(r.byName[name], &diagnosis.DiagnosedQueue{Queue: counts.Queue{Queue: &storage.Queue{Name: name}}})
	}
	// Also include the queues that have leased messages. A crashed or busy worker may hold leases
	// without having sent a recent request.
	for _, q := range r.sorted[WithWorkers] {
		queues[q.Name] = q
	}
	return slices.SortedFunc(maps.Values(queues), func(a, b *diagnosis.DiagnosedQueue) int { return cmp.Compare(a.Name, b.Name) }), err
}

// summarizePage returns a summary for each queue in page. If a queue has no cached summary yet, the
// result is a partial summary built from its entry in page.
func (m *Monitor) summarizePage(ctx context.Context, page []*diagnosis.DiagnosedQueue) ([]QueueSummary, error) {
	keys := make([]queueKey, len(page))
	for i, q := range page {
		keys[i] = queueKey{q.ID, q.Name}
	}
	summaries, err := m.summaries.Recent(ctx, keys...)
	for i := range summaries {
		if summaries[i].ID == 0 {
			q := page[i]
			summaries[i] = QueueSummary{ID: q.ID, Name: q.Name, Paused: q.Paused, Stats: q.Stats, Workers: summaries[i].Workers}
		}
	}
	return summaries, err
}

// ranking holds the counts of all queues, sorted for each OverviewOrder. It is immutable.
type ranking struct {
	sorted  map[OverviewOrder][]*diagnosis.DiagnosedQueue
	byName  map[string]*diagnosis.DiagnosedQueue
	refused map[string]int64
}

// rank loads the only entry of m.ranking.
func (m *Monitor) rank(ctx context.Context, _ struct{}) (r ranking, _ int64, err error) {
	if r.refused, err = m.admin.RefusedCounts(ctx, m.self); err != nil { // also updates them for the diagnosis
		return r, 0, err
	}
	queues, err := m.diagnoser.CountedQueues(ctx, m.self)
	if err != nil {
		return r, 0, err
	}
	all := make([]*diagnosis.DiagnosedQueue, len(queues))
	r.byName = make(map[string]*diagnosis.DiagnosedQueue, len(queues))
	for i := range queues {
		all[i] = &queues[i]
		r.byName[all[i].Name] = all[i]
	}
	slices.SortFunc(all, func(a, b *diagnosis.DiagnosedQueue) int { return cmp.Compare(a.Name, b.Name) })
	// descending returns the queues for which count(q) >= least, highest count first.
	descending := func(least int64, count func(*diagnosis.DiagnosedQueue) int64) []*diagnosis.DiagnosedQueue {
		list := slices.DeleteFunc(slices.Clone(all), func(q *diagnosis.DiagnosedQueue) bool { return count(q) < least })
		slices.SortStableFunc(list, func(a, b *diagnosis.DiagnosedQueue) int { return cmp.Compare(count(b), count(a)) })
		return list
	}
	r.sorted = map[OverviewOrder][]*diagnosis.DiagnosedQueue{
		LargestFirst:  descending(0, func(q *diagnosis.DiagnosedQueue) int64 { return q.Stats.Live() }),
		MostDeadFirst: descending(1, func(q *diagnosis.DiagnosedQueue) int64 { return q.Stats.Dead }),
		WithWorkers:   descending(1, func(q *diagnosis.DiagnosedQueue) int64 { return q.Stats.Running }),
		ProblemsFirst: slices.SortedStableFunc(slices.Values(all), func(a, b *diagnosis.DiagnosedQueue) int { return cmp.Compare(b.Urgency, a.Urgency) }),
	}
	return r, int64(len(all)), nil
}

// trueFirst is a comparison function that sorts true before false.
func trueFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return -1
	default:
		return 1
	}
}
