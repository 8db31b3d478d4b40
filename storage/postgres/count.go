package postgres

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	// Messages are counted in batches. One statement covers up to countQueues queues and reads at
	// most countSmallPage rows per queue and table. Queues with more rows are then counted one by
	// one, countLargePage rows at a time.
	countQueues    = 100
	countSmallPage = 1000
	countLargePage = 20000
)

// tally accumulates a queue's message counts over several runs of count_page.sql.
type tally struct {
	stats storage.QueueStats
	found bool
	// The position of the last message counted in each table, or nil once that table is fully
	// counted.
	live, completed, dead *int64
}

func newTally() *tally {
	var live, completed, dead int64
	return &tally{live: &live, completed: &completed, dead: &dead}
}

func (y *tally) hasMorePages() bool { return y.live != nil || y.completed != nil || y.dead != nil }

// countedPage holds the counts for one batch of a queue's messages, as returned by count_page.sql.
type countedPage struct {
	id                                                                  int64
	now                                                                 time.Time
	n, ready, delayed, blocked, leased, expired, completed, dead, doneN int64
	kept, deadN, keptDead                                               int64
	last, doneLast, deadLast                                            *int64
	oldest                                                              *time.Time
}

func (p *countedPage) targets() []any {
	return []any{
		&p.id, &p.now, &p.n, &p.last, &p.ready, &p.delayed, &p.blocked, &p.leased, &p.expired, &p.completed, &p.dead, &p.oldest,
		&p.doneN, &p.doneLast, &p.kept, &p.deadN, &p.deadLast, &p.keptDead,
	}
}

// add adds the counts for one batch of messages to the tally and records where the next batch
// starts. limit is the batch size in rows.
func (y *tally) add(p *countedPage, limit int64) {
	st := &y.stats
	if !y.found {
		y.found, st.AsOf = true, p.now.UTC()
	}
	st.Ready += p.ready
	st.Delayed += p.delayed
	st.Blocked += p.blocked
	st.Leased += p.leased
	st.LeaseExpired += p.expired
	st.Completed += p.completed + p.kept
	st.Dead += p.dead + p.keptDead
	st.OldestReady = core.Earlier(st.OldestReady, utc(p.oldest))
	y.live, y.completed, y.dead = nextPage(p.last, p.n, limit), nextPage(p.doneLast, p.doneN, limit), nextPage(p.deadLast, p.deadN, limit)
}

// nextPage returns the position after which counting continues. It returns nil if the last query
// read fewer than limit rows and so reached the end.
func nextPage(last *int64, n, limit int64) *int64 {
	if n < limit {
		return nil
	}
	return last
}

// countAll counts the messages of the given queues in batches. It runs the callback between batches
// and stops if the callback fails.
func (s *Store) countAll(ctx context.Context, ids []int64, between func() error) (map[int64]*tally, error) {
	all := make(map[int64]*tally, len(ids))
	limit := int64(countSmallPage)
	if len(ids) == 1 {
		limit = countLargePage
	}
	for _, id := range ids {
		all[id] = newTally()
	}
	if err := s.countPage(ctx, ids, all, limit); err != nil {
		return nil, err
	}
	for _, id := range ids {
		for y := all[id]; y.found && y.hasMorePages(); {
			if err := between(); err != nil {
				return nil, err
			}
			if err := s.countPage(ctx, []int64{id}, all, countLargePage); err != nil {
				return nil, err
			}
		}
	}
	return all, nil
}

func (s *Store) countPage(ctx context.Context, ids []int64, all map[int64]*tally, limit int64) error {
	live, completed, dead := make([]*int64, 0, len(ids)), make([]*int64, 0, len(ids)), make([]*int64, 0, len(ids))
	for _, id := range ids {
		y := all[id]
		live, completed, dead = append(live, y.live), append(completed, y.completed), append(dead, y.dead)
	}
	var pages []countedPage
	err := s.read(ctx, "count", step{
		sql: s.sql.countPage, args: []any{ids, live, completed, dead, limit},
		scan: scanEach(func() { pages = nil }, func(r pgx.Rows) error {
			var p countedPage
			err := r.Scan(p.targets()...)
			pages = append(pages, p)
			return err
		}),
	})
	for i := range pages {
		all[pages[i].id].add(&pages[i], limit)
	}
	return err
}

// QueueStats implements storage.Inspector.
func (s *Store) QueueStats(ctx context.Context, queueID int64) (storage.QueueStats, error) {
	all, err := s.countAll(ctx, []int64{queueID}, func() error { return nil })
	if err != nil {
		return storage.QueueStats{}, err
	}
	if !all[queueID].found {
		return storage.QueueStats{}, fmt.Errorf("postgres: queue stats: %w", storage.ErrQueueNotFound)
	}
	return all[queueID].stats, nil
}

// StoredStats implements storage.Inspector.
func (s *Store) StoredStats(ctx context.Context, queueID int64) (storage.QueueStats, error) {
	var (
		out          storage.QueueStats
		found        bool
		asOf, oldest *time.Time
		n            [7]*int64
	)
	err := s.read(ctx, "stored stats", step{
		sql: s.sql.statsGet, args: []any{queueID},
		scan: scanEach(func() { found = false }, func(r pgx.Rows) error {
			found = true
			return r.Scan(&asOf, &n[0], &n[1], &n[2], &n[3], &n[4], &n[5], &n[6], &oldest)
		}),
	})
	if err != nil {
		return storage.QueueStats{}, err
	}
	if !found {
		return storage.QueueStats{}, fmt.Errorf("postgres: stored stats: %w", storage.ErrQueueNotFound)
	}
	if asOf == nil {
		return out, nil
	}
	return storage.QueueStats{
		AsOf: asOf.UTC(), Ready: *n[0], Delayed: *n[1], Blocked: *n[2], Leased: *n[3], LeaseExpired: *n[4],
		Completed: *n[5], Dead: *n[6], OldestReady: utc(oldest),
	}, nil
}

// Count implements storage.Maintenance. A lease in the job_lock table ensures that only one replica
// at a time counts the messages of all queues.
func (s *Store) Count(ctx context.Context, p storage.CountParams) (storage.CountResult, error) {
	if len(p.Queues) > 0 {
		n, err := s.countAndStore(ctx, p.Queues, func() error { return nil })
		return storage.CountResult{Counted: n}, err
	}
	return core.CountAll(ctx, s.countAcquire, s.countEveryQueue, func(ctx context.Context, holder [16]byte, pause time.Duration) error {
		return s.write(ctx, "count", step{sql: s.sql.countRelease, args: []any{holder, pause.Microseconds()}})
	})
}

func (s *Store) countEveryQueue(ctx context.Context, checkpoint func() error) (total int, err error) {
	for from := int64(0); ; {
		if err := checkpoint(); err != nil {
			return total, err
		}
		ids, err := s.queuesToCount(ctx, from)
		if err != nil || len(ids) == 0 {
			return total, err
		}
		n, err := s.countAndStore(ctx, ids, checkpoint)
		if total += n; err != nil || len(ids) < countQueues {
			return total, err
		}
		from = ids[len(ids)-1]
	}
}

func (s *Store) countAcquire(ctx context.Context, me [16]byte) (acquired bool, err error) {
	err = s.write(ctx, "count", step{sql: s.sql.countAcquire, args: []any{me}, scan: scanEach(
		func() { acquired = false },
		func(pgx.Rows) error { acquired = true; return nil },
	)})
	return acquired, err
}

func (s *Store) queuesToCount(ctx context.Context, from int64) (ids []int64, err error) {
	err = s.read(ctx, "count", step{sql: s.sql.countQueues, args: []any{from, int64(countQueues)}, scan: scanEach(
		func() { ids = nil },
		func(r pgx.Rows) error {
			var id int64
			err := r.Scan(&id)
			ids = append(ids, id)
			return err
		},
	)})
	return ids, err
}

func (s *Store) countAndStore(ctx context.Context, ids []int64, between func() error) (int, error) {
	all, err := s.countAll(ctx, ids, between)
	if err != nil {
		return 0, err
	}
	var (
		kept   []int64
		asOf   []time.Time
		oldest []*time.Time
		n      [7][]int64
	)
	for _, id := range ids {
		y := all[id]
		if !y.found {
			continue
		}
		st := &y.stats
		kept, asOf, oldest = append(kept, id), append(asOf, st.AsOf), append(oldest, nullTime(st.OldestReady))
		for i, v := range []int64{st.Ready, st.Delayed, st.Blocked, st.Leased, st.LeaseExpired, st.Completed, st.Dead} {
			n[i] = append(n[i], v)
		}
	}
	err = s.write(ctx, "count", step{sql: s.sql.countPut, args: []any{kept, asOf, n[0], n[1], n[2], n[3], n[4], n[5], n[6], oldest}})
	return len(kept), err
}
