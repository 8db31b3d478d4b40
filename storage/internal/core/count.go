package core

import (
	"context"
	"math"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
)

// This file and estimate.go count a queue at a bounded cost for the SQL engines (L4, ADR 28).

// Part names a set of a queue's messages.
type Part int

// The first three parts are tables. The others are the stages of PartLive.
const (
	PartLive Part = iota
	PartCompleted
	PartDead
	PartReady
	PartDelayed
	PartParked
)

const (
	// priorityPages limits the pages that are read from one stage. Each page starts at a new
	// priority, and all but the first have a tenth of the rows.
	priorityPages = 16
	// sparseFactor is how many times the limit are counted if the messages are too sparse to sample.
	sparseFactor = 25
	// denseFactor is how many times larger a second sample is, which is taken near max_messages.
	denseFactor = 10
)

// Tally is the result of a statement that counts messages.
type Tally struct {
	Ready, Scheduled, Retrying, Blocked    int64
	Running, LeaseExpired, Completed, Dead int64
	OldestReady, OldestMember, OldestClaim time.Time
}

// Page is the Tally of the first rows of a part.
type Page struct {
	Tally

	Scanned int64 // the number of rows
	// FirstID and LastID are the lowest and highest id of the rows, or zero if they are unknown.
	FirstID, LastID int64
	// NextPriority is the priority at which the next page starts. There is none if it is below
	// math.MinInt32.
	NextPriority int64
}

// raiseLeases includes the leases and times of a page that starts at the last priority of p.
func (p *Page) raiseLeases(front *Page) {
	p.addTimes(&front.Tally)
	if front.NextPriority < p.NextPriority {
		return // it includes lower priorities, which the next page counts
	}
	p.Running = max(p.Running, front.Running)
	p.LeaseExpired = max(p.LeaseExpired, front.LeaseExpired)
}

// NoPriority is the Page.NextPriority of a part that is not read in order of priority.
const NoPriority = math.MinInt32 - 1

// Extent says where a queue's rows are in a table.
type Extent struct {
	// No row has an id below FirstID or above LastID.
	FirstID, LastID int64
	MaxMessages     int64 // the queue's setting
}

// Counter reads the messages of one queue. An id is a number that increases with the position.
type Counter interface {
	// Page counts the first limit rows of a part. If the part has an order by priority, it starts
	// at maxPriority. If the engine cannot find all those rows at a bounded cost, it returns a full
	// page with the counts of those that it found.
	Page(ctx context.Context, part Part, maxPriority int32, limit int64) (Page, error)
	// Extent describes a table.
	Extent(ctx context.Context, table Part) (Extent, error)
	// Sample looks up each list of ids in a table, and counts the queue's messages among them.
	Sample(ctx context.Context, table Part, ids [][]int64) ([]Tally, error)
}

// number returns the address of the count of a status other than cancelled.
func (t *Tally) number(s storage.Status) *int64 {
	switch s {
	case storage.StatusReady:
		return &t.Ready
	case storage.StatusScheduled:
		return &t.Scheduled
	case storage.StatusRetrying:
		return &t.Retrying
	case storage.StatusBlocked:
		return &t.Blocked
	case storage.StatusRunning:
		return &t.Running
	case storage.StatusLeaseExpired:
		return &t.LeaseExpired
	case storage.StatusCompleted:
		return &t.Completed
	default:
		return &t.Dead
	}
}

// countedStatuses returns the statuses that a Tally has.
func countedStatuses() []storage.Status {
	return slices.DeleteFunc(storage.Statuses(), func(s storage.Status) bool { return s == storage.StatusCancelled })
}

func (t *Tally) total() (n int64) {
	for _, s := range countedStatuses() {
		n += *t.number(s)
	}
	return n
}

// add includes the messages of another Tally, which t must not have counted.
func (t *Tally) add(other *Tally) {
	for _, s := range countedStatuses() {
		*t.number(s) += *other.number(s)
	}
	t.addTimes(other)
}

// raise includes the messages of another Tally, which t may have counted.
func (t *Tally) raise(other *Tally) {
	for _, s := range countedStatuses() {
		*t.number(s) = max(*t.number(s), *other.number(s))
	}
	t.addTimes(other)
}

func (t *Tally) addTimes(other *Tally) {
	t.OldestReady = Earlier(t.OldestReady, other.OldestReady)
	t.OldestMember = Earlier(t.OldestMember, other.OldestMember)
	t.OldestClaim = Earlier(t.OldestClaim, other.OldestClaim)
}

// tableCount is what is known about a queue's rows in one table.
type tableCount struct {
	Tally

	// partial holds the statuses of which there may be messages that were not read.
	partial storage.StatusSet
	// likely holds the statuses whose messages are normally, but not certainly, all among those read.
	likely storage.StatusSet
	// landmarks are ids near which the queue has messages.
	landmarks []int64
	margin    int64 // as in storage.QueueStats
}

// low returns the low end of the total.
func (n *tableCount) low() int64 { return n.total() - n.margin }

// ruleOutZero reports one ready or blocked message if none was found but some may exist. Diagnoses,
// alerts and autoscalers take zero to mean that nothing waits.
func (n *tableCount) ruleOutZero() {
	for _, status := range []storage.Status{storage.StatusReady, storage.StatusBlocked} {
		if have := n.number(status); *have == 0 && n.partial.Has(status) {
			*have = 1
			n.margin++
		}
	}
}

// FirstPages holds the first page of each table. A page that was not asked for is zero.
type FirstPages struct{ Live, Completed, Dead Page }

// Count returns a queue's numbers and oldest times, except for those of incoming messages. It uses c
// only for a table whose first page has limit rows.
func Count(ctx context.Context, c Counter, first *FirstPages, limit int64) (storage.QueueStats, error) {
	var (
		sum Tally
		st  storage.QueueStats
	)
	for table, page := range []*Page{PartLive: &first.Live, PartCompleted: &first.Completed, PartDead: &first.Dead} {
		n, err := countTable(ctx, c, Part(table), page, limit)
		if err != nil {
			return st, err
		}

		n.ruleOutZero()
		sum.add(&n.Tally)
		st.Estimated |= n.partial | n.likely
		if Part(table) == PartLive {
			st.Margin = n.margin
		}
	}

	st.Ready = sum.Ready
	st.Scheduled = sum.Scheduled
	st.Retrying = sum.Retrying
	st.Blocked = sum.Blocked
	st.Running = sum.Running
	st.LeaseExpired = sum.LeaseExpired
	st.Completed = sum.Completed
	st.Dead = sum.Dead
	st.OldestReady = sum.OldestReady
	st.OldestMember = sum.OldestMember
	st.OldestClaim = sum.OldestClaim
	return st, nil
}

func countTable(ctx context.Context, c Counter, table Part, first *Page, limit int64) (n tableCount, err error) {
	n.Tally = first.Tally
	if first.Scanned < limit {
		return n, nil
	}

	switch table {
	case PartCompleted:
		n.partial = storage.SetOf(storage.StatusCompleted)
	case PartDead:
		n.partial = storage.SetOf(storage.StatusDead)
	default:
		n, err = countStages(ctx, c, limit)
		if err != nil {
			return n, err
		}
		if n.partial == 0 {
			return n, nil
		}
		n.raise(&first.Tally)
	}

	extent, err := c.Extent(ctx, table)
	if err != nil {
		return n, err
	}
	n.landmarks = append(n.landmarks, first.FirstID, first.LastID, extent.FirstID, extent.LastID)

	s := survey{c: c, table: table, limit: limit, counted: n, all: newSample(n.landmarks, limit)}
	if table == PartLive {
		s.maxMessages = extent.MaxMessages
	}
	err = s.run(ctx)
	return s.estimate, err
}

// survey estimates a queue's rows in a table, and reads more only while the estimate is too vague.
type survey struct {
	c                  Counter
	table              Part
	limit, maxMessages int64

	counted, estimate tableCount
	all               sample
}

func (s *survey) run(ctx context.Context) error {
	if err := s.sample(ctx, s.limit); err != nil {
		return err
	}

	// If few ids belong to the queue, the sample says little, but the queue is usually small enough
	// to count. Also count a queue of that size if it may have reached max_messages.
	rows := sparseFactor * s.limit
	if s.estimate.low() < rows && (!s.all.conclusive(&s.estimate) || s.doubt() > 0) {
		if err := s.count(ctx, rows); err != nil {
			return err
		}
	}

	// The doubt is the amount by which the queue could exceed max_messages (L3).
	tolerance := s.maxMessages / 10
	if s.doubt() <= tolerance {
		return nil
	}

	if err := s.sample(ctx, denseFactor*s.limit); err != nil {
		return err
	}
	if s.doubt() <= tolerance {
		return nil
	}

	return s.count(ctx, s.maxMessages)
}

// doubt returns the distance between the ends of the estimate if max_messages lies between them, and
// otherwise zero.
func (s *survey) doubt() int64 {
	low := s.estimate.low()
	high := s.all.high(&s.estimate)
	if low < s.maxMessages && s.maxMessages <= high {
		return high - low
	}
	return 0
}

// sample improves the estimate by looking up about three fifths of limit ids.
func (s *survey) sample(ctx context.Context, limit int64) error {
	err := s.all.take(ctx, s.c, s.table, limit)
	s.estimate = s.all.estimate(&s.counted)
	return err
}

// count improves the estimate by counting up to limit rows.
func (s *survey) count(ctx context.Context, limit int64) error {
	page, err := s.c.Page(ctx, s.table, math.MaxInt32, limit)
	if page.Scanned < limit {
		s.counted = tableCount{Tally: page.Tally}
		s.all = nil
	} else {
		s.counted.raise(&page.Tally)
	}
	s.estimate = s.all.estimate(&s.counted)
	return err
}

// readFront reads the ready stage from a priority on, far enough to pass up to limit leases.
func readFront(ctx context.Context, c Counter, priority int32, limit int64) (Page, error) {
	rows := max(limit/10, 1)
	front, err := c.Page(ctx, PartReady, priority, rows)
	if err != nil {
		return front, err
	}
	if front.Ready > 0 || front.Scanned < rows {
		return front, nil
	}
	return c.Page(ctx, PartReady, priority, limit)
}

// countStages counts the front of each stage. A small stage is therefore exact beside a large one.
// The oldest times are at the front of their priority, and normally so are the leased messages.
func countStages(ctx context.Context, c Counter, limit int64) (n tableCount, _ error) {
	delayed := storage.SetOf(storage.StatusScheduled, storage.StatusRetrying)
	leased := storage.SetOf(storage.StatusRunning, storage.StatusLeaseExpired)

	for _, stage := range []Part{PartReady, PartDelayed, PartParked} {
		priority := int64(math.MaxInt32)
		rows := limit
		for i := 0; priority > NoPriority; i++ {
			if i == priorityPages {
				if stage == PartReady {
					n.partial |= leased // the lower priorities may have leases
				}
				break
			}

			page, err := c.Page(ctx, stage, int32(priority), rows)
			if err != nil {
				return n, err
			}
			if page.Scanned < rows {
				n.add(&page.Tally)
				break
			}

			leases := page.Running + page.LeaseExpired
			if stage == PartReady && leases > 0 {
				// The page may have ended among the leases of its last priority.
				front, err := readFront(ctx, c, int32(page.NextPriority+1), limit)
				if err != nil {
					return n, err
				}
				page.raiseLeases(&front)
			}

			n.add(&page.Tally)
			if i == 0 {
				n.landmarks = append(n.landmarks, page.FirstID, page.LastID)
			}

			switch {
			case stage == PartParked:
				n.partial |= delayed | storage.SetOf(storage.StatusBlocked)
			case stage == PartDelayed && page.Ready < rows: // the page includes all that are due
				n.partial |= delayed
			case stage == PartDelayed:
				n.partial |= delayed | storage.SetOf(storage.StatusReady)
			case 2*leases > rows:
				n.partial |= leased | storage.SetOf(storage.StatusReady)
			default:
				n.partial |= storage.SetOf(storage.StatusReady)
				n.likely |= leased // an expired lease, for example, goes to the back (C9)
			}

			priority = page.NextPriority
			rows = max(limit/10, 1)
		}
	}
	return n, nil
}
