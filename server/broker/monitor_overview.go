package broker

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/queuebox/queuebox/storage"
)

// maxOverviewPage is the maximum and default number of queues in an [Overview].
const maxOverviewPage = 25

// OverviewOrder selects and sorts the queues of an [Overview].
type OverviewOrder int

const (
	// ProblemsFirst lists the queues that appear to be stuck, then the others, each group by name.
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
	// Offset is the number of queues to skip. Size defaults to 25, which is also its maximum.
	Offset, Size int
}

// Overview describes a page of queues and totals for all the queues that match a request.
type Overview struct {
	Queues []QueueSummary
	// Total is the number of matching queues. Among these, Problems counts the queues that appear to
	// be stuck, and Uncounted counts those that Stats does not include yet.
	Total, Problems, Uncounted int
	// Stats sums the counts of the matching queues. Its AsOf is the time of the oldest count.
	Stats storage.QueueStats
	// Loading reports that the result is incomplete, because the Monitor is still reading the list
	// of queues from the database.
	Loading bool
	Now     time.Time
}

// Overview returns a page of the queues on which the caller has the observer role. It computes a
// [QueueSummary] only for the queues on the page. The order and totals come from cached message
// counts of all queues. With 10,000 queues, refreshing those counts takes minutes.
func (m *Monitor) Overview(ctx context.Context, c Caller, r OverviewRequest) (out Overview, err error) {
	defer wrapError(ctx, &err)
	if err := m.beginUnscoped(ctx, &c, actListQueues); err != nil {
		return out, err
	}
	if r.Size <= 0 || r.Size > maxOverviewPage {
		r.Size = maxOverviewPage
	}
	rankings, err := m.ranking.recent(ctx, 0)
	if err != nil {
		return out, err
	}
	candidates, err := m.candidates(ctx, &rankings[0], r.Order)
	if err != nil {
		return out, err
	}
	var page []*rankedQueue
	for _, q := range candidates {
		if !strings.Contains(q.name, r.Search) || !m.permits(&c, q.name) {
			continue
		}
		if out.Total >= r.Offset && len(page) < r.Size {
			page = append(page, q)
		} else {
			out.add(&q.stats, q.suspect)
		}
		out.Total++
	}
	if out.Queues, err = m.summarizePage(ctx, page); err != nil {
		return out, err
	}
	for i, q := range page {
		s := &out.Queues[i]
		out.add(&s.Stats, s.HasProblem() || len(s.Findings) == 0 && q.suspect)
	}
	if r.Order == ProblemsFirst {
		slices.SortFunc(out.Queues, func(a, b QueueSummary) int {
			return cmp.Or(trueFirst(a.HasProblem(), b.HasProblem()), cmp.Compare(a.Name, b.Name))
		})
	}
	out.Loading = rankings[0].byName == nil
	err = m.clock.fill(ctx, &out.Now)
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
	sum.Ready, sum.Delayed, sum.Blocked = sum.Ready+st.Ready, sum.Delayed+st.Delayed, sum.Blocked+st.Blocked
	sum.Leased, sum.LeaseExpired, sum.Dead = sum.Leased+st.Leased, sum.LeaseExpired+st.LeaseExpired, sum.Dead+st.Dead
	if sum.AsOf.IsZero() || st.AsOf.Before(sum.AsOf) {
		sum.AsOf = st.AsOf
	}
}

// candidates returns the queues that the given sort order lists. The caller filters them by name
// and permission.
func (m *Monitor) candidates(ctx context.Context, r *queueRanking, order OverviewOrder) ([]*rankedQueue, error) {
	if order != WithWorkers {
		return r.sorted[order], nil
	}
	view, err := m.inspector.workerView(ctx, "")
	queues := map[string]*rankedQueue{}
	for name := range view.Queues {
		queues[name] = cmp.Or(r.byName[name], &rankedQueue{queueCount: queueCount{name: name}})
	}
	// Also include the queues that have leased messages. A crashed or busy worker may hold leases
	// without having sent a recent request.
	for _, q := range r.sorted[WithWorkers] {
		queues[q.name] = q
	}
	return slices.SortedFunc(maps.Values(queues), func(a, b *rankedQueue) int { return cmp.Compare(a.name, b.name) }), err
}

// summarizePage returns a summary for each queue in page. If a queue has no cached summary yet, the
// result is a partial summary built from its entry in page.
func (m *Monitor) summarizePage(ctx context.Context, page []*rankedQueue) ([]QueueSummary, error) {
	ids := make([]int64, len(page))
	for i, q := range page {
		if ids[i] = q.id; q.id == 0 { // the queue may have been created after m.ranking was computed
			found, _, err := m.catalog.find(ctx, q.name)
			if err != nil {
				return nil, err
			}
			ids[i] = found.ID
		}
	}
	summaries, err := m.summaries.recent(ctx, ids...)
	if err != nil {
		return nil, err
	}
	for i, q := range page {
		if summaries[i].ID == 0 {
			summaries[i] = QueueSummary{ID: ids[i], Name: q.name, Paused: q.paused, Stats: q.stats}
		}
		if ids[i] == 0 {
			view, err := m.inspector.workerView(ctx, q.name)
			var now time.Time
			if err = cmp.Or(err, m.clock.fill(ctx, &now)); err != nil {
				return nil, err
			}
			summaries[i].Workers = mergeWorkers(q.name, view.Queues[q.name], nil, now)
		}
	}
	return summaries, nil
}

// queueRanking holds the counts of all queues, sorted for each OverviewOrder. It is immutable.
type queueRanking struct {
	sorted map[OverviewOrder][]*rankedQueue
	byName map[string]*rankedQueue
	// recounted is the local time at which the Monitor last asked for all queues to be counted.
	recounted time.Time
}

type rankedQueue struct {
	queueCount

	// suspect is the result of appearsStuck. It is only an estimate; the findings in the queue's
	// QueueSummary take precedence.
	suspect bool
}

// rank computes the entry of m.ranking by sorting all queues by their message counts in m.gauges.
// It first refreshes those counts, unless it did so recently.
func (m *Monitor) rank(ctx context.Context, _ int64) (queueRanking, int64, error) {
	r, counts := m.ranking.last(0), m.gauges.all()
	var cost time.Duration
	for i := range counts {
		cost += counts[i].cost
	}
	if m.now().Sub(r.recounted) >= max(monitorTTL, monitorTTLFactor*cost) {
		m.gauges.refreshAndWait()
		r.recounted, counts = m.now(), m.gauges.all()
		if len(counts) == 0 {
			// Either there are no queues, or the refresh has failed or has not listed them yet.
			// List the queues here to find out.
			if err := m.gauges.list(ctx); err != nil {
				return r, 0, err
			}
			counts = m.gauges.all()
		}
	}
	all := make([]*rankedQueue, len(counts))
	r.byName = make(map[string]*rankedQueue, len(counts))
	for i := range counts {
		all[i] = &rankedQueue{counts[i], counts[i].appearsStuck()}
		r.byName[all[i].name] = all[i]
	}
	slices.SortFunc(all, func(a, b *rankedQueue) int { return cmp.Compare(a.name, b.name) })
	// descending returns the queues for which count(q) >= least, highest count first.
	descending := func(least int64, count func(*rankedQueue) int64) []*rankedQueue {
		list := slices.DeleteFunc(slices.Clone(all), func(q *rankedQueue) bool { return count(q) < least })
		slices.SortStableFunc(list, func(a, b *rankedQueue) int { return cmp.Compare(count(b), count(a)) })
		return list
	}
	r.sorted = map[OverviewOrder][]*rankedQueue{
		LargestFirst:  descending(0, func(q *rankedQueue) int64 { return q.stats.Live() }),
		MostDeadFirst: descending(1, func(q *rankedQueue) int64 { return q.stats.Dead }),
		WithWorkers:   descending(1, func(q *rankedQueue) int64 { return q.stats.Leased }),
		ProblemsFirst: slices.SortedStableFunc(slices.Values(all), func(a, b *rankedQueue) int { return trueFirst(a.suspect, b.suspect) }),
	}
	return r, int64(len(all)), nil
}

// appearsStuck reports whether the queue's counts and settings suggest a problem. It uses the same
// thresholds as ExplainQueue.
func (q *queueCount) appearsStuck() bool {
	st := &q.stats
	olderThan := func(t time.Time, d time.Duration) bool { return !t.IsZero() && st.AsOf.Sub(t) > d }
	keyStuck := st.Blocked > 0 && (st.Ready+st.Leased == 0 || olderThan(st.OldestClaim, normalWait) || q.blockOnDead && st.Dead > 0)
	return q.paused || keyStuck || olderThan(st.OldestReady, normalWait) || olderThan(st.OldestClaim, 2*q.lease) ||
		q.maxMessages > 0 && st.Live() >= q.maxMessages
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
