package sqlengine

import (
	"context"
	"database/sql"
	"errors"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qCountLive           statement = "count_live"
	qCountLiveQueue      statement = "count_live_queue"
	qCountCompleted      statement = "count_completed"
	qCountCompletedQueue statement = "count_completed_queue"
	qCountDead           statement = "count_dead"
	qCountDeadQueue      statement = "count_dead_queue"
	qQueueTimes          statement = "queue_retention"
	qTurnTake            statement = "count_acquire"
	qTurnDone            statement = "count_release"
	qStatsGet            statement = "stats_get"
	qStatsUpdate         statement = "stats_update"
	qStatsInsert         statement = "stats_insert"
)

const (
	// The first statement of a count scans up to firstCountRows rows, and later ones countRows.
	countFew  = 1000
	countMany = 20000
	// One statement reads up to queuesPerRead queues or stores the counts of queuesPerWrite.
	countQueues = 500
	countKept   = 200
)

// queueRetention holds a queue's retention periods.
type queueTimes struct {
	id                           int32
	completedKept, deadRetention time.Duration
}

// completedCutoff and deadCutoff return the finish time at or before which a message has passed its
// retention.
func (q queueTimes) completedFrom(now time.Time) time.Time { return now.Add(-q.completedKept) }

func (q queueTimes) deadFrom(now time.Time) time.Time {
	if q.deadRetention == 0 {
		return earliest
	}
	return now.Add(-q.deadRetention)
}

// readRetentions reads up to limit queues with ids greater than after. now is zero if there are
// none.
func (c *session) queueTimes(ctx context.Context, after int32, limit int) (queues []queueTimes, now time.Time, err error) {
	by := args(a("after", after), a("limit", int64(limit)))
	err = c.each(ctx, qQueueTimes, by, func(rows *sql.Rows) error {
		var (
			q               queueTimes
			completed, dead int64
		)
		err := rows.Scan(&q.id, &completed, &dead, &now)
		q.completedKept, q.deadRetention = microseconds(completed), microseconds(dead)
		queues = append(queues, q)
		return err
	})
	return queues, now.UTC(), err
}

// allQueues reads the retention periods of all queues, ordered by id.
func (c *session) allQueues(ctx context.Context) (queues []queueTimes, now time.Time, err error) {
	for after := int32(0); ; {
		some, at, err := c.queueTimes(ctx, after, countQueues)
		if err != nil {
			return nil, now, err
		}
		if queues = append(queues, some...); len(some) > 0 {
			after, now = some[len(some)-1].id, at
		}
		if len(some) < countQueues {
			return queues, now, nil
		}
	}
}

// counter accumulates queue statistics. Its statements share no snapshot, so the counts of a large,
// busy queue are approximate.
type counting struct {
	s       *Store
	now     time.Time
	between func() error // called before each page
	stats   map[int32]*storage.QueueStats
	// statements is the number of pages read so far.
	statements int
}

// statsFor returns a queue's counts, or a throwaway value if the queue was created after the count
// began.
func (k *counting) of(id int32) *storage.QueueStats {
	if st := k.stats[id]; st != nil {
		return st
	}
	return &storage.QueueStats{}
}

// page calls fn to count one page of up to limit rows.
func (k *counting) page(ctx context.Context, fn func(c *session, limit int64) error) error {
	if err := k.between(); err != nil {
		return err
	}
	limit := int64(countMany)
	if k.statements++; k.statements == 1 {
		limit = countFew
	}
	return k.s.read(ctx, "count", func(c *session) error { return fn(c, limit) })
}

// countAll counts every queue in one pass over each table.
func (k *counting) all(ctx context.Context, queues []queueTimes) error {
	last, more := int64(0), true
	for more {
		err := k.page(ctx, func(c *session, limit int64) error {
			n, id, err := k.live(ctx, c, qCountLive, args(a("after", last), a("limit", limit), k.at()))
			if err == nil {
				last, more = id, n == limit
			}
			return err
		})
		if err != nil {
			return err
		}
	}
	completed := func(st *storage.QueueStats) *int64 { return &st.Completed }
	dead := func(st *storage.QueueStats) *int64 { return &st.Dead }
	if err := k.finished(ctx, queues, qCountCompleted, completed, k.completed); err != nil {
		return err
	}
	return k.finished(ctx, queues, qCountDead, dead, k.dead)
}

// countQueue counts one queue. Its live messages are not paged, because callers normally use this
// only for new queues that have no stored counts yet.
func (k *counting) one(ctx context.Context, q queueTimes) error {
	err := k.s.read(ctx, "count", func(c *session) error {
		_, _, err := k.live(ctx, c, qCountLiveQueue, args(a("queue_id", q.id), k.at()))
		return err
	})
	if err == nil {
		err = k.completed(ctx, q)
	}
	if err == nil {
		err = k.dead(ctx, q)
	}
	return err
}

func (k *counting) at() Arg { return a("now", k.s.engine.Values.Time(k.now)) }

// addLive adds per-queue rows of {{count_columns}}. It returns the number of messages scanned and
// the highest id.
func (k *counting) live(ctx context.Context, c *session, q statement, by []Arg) (n, last int64, err error) {
	// A failed read may be retried, so apply the counts only after it succeeds.
	var pages []func()
	err = c.each(ctx, q, by, func(rows *sql.Rows) error {
		var (
			p      storage.QueueStats
			id     int32
			some   int64
			until  int64
			oldest sql.NullTime
		)
		err := rows.Scan(&id, &some, &until, &p.Ready, &p.Delayed, &p.Blocked, &p.Leased, &p.LeaseExpired, &p.Completed, &p.Dead, &oldest)
		p.OldestReady = utc(oldest)
		n, last = n+some, max(last, until)
		pages = append(pages, func() { addStats(k.of(id), p) })
		return err
	})
	if err == nil {
		for _, add := range pages {
			add()
		}
	}
	return n, last, err
}

func addStats(st *storage.QueueStats, p storage.QueueStats) {
	st.Ready += p.Ready
	st.Delayed += p.Delayed
	st.Blocked += p.Blocked
	st.Leased += p.Leased
	st.LeaseExpired += p.LeaseExpired
	st.Completed += p.Completed
	st.Dead += p.Dead
	st.OldestReady = core.Earlier(st.OldestReady, p.OldestReady)
}

// addFinished counts finished messages, many queues per statement. A full page may end in the
// middle of its last queue, so that queue is counted separately with single.
func (k *counting) finished(
	ctx context.Context, queues []queueTimes, q statement, of func(*storage.QueueStats) *int64, single func(context.Context, queueTimes) error,
) error {
	after := int32(0)
	for {
		var (
			kept map[int32]int64
			last int32
			full bool
		)
		err := k.page(ctx, func(c *session, limit int64) error {
			var n int64
			kept, last = make(map[int32]int64), after
			err := c.each(ctx, q, args(a("after", after), a("limit", limit)), func(rows *sql.Rows) error {
				var some, of int64
				err := rows.Scan(&last, &some, &of)
				kept[last] = of
				n += some
				return err
			})
			full = n == limit
			return err
		})
		if err != nil {
			return err
		}
		if full {
			delete(kept, last)
		}
		for id, n := range kept {
			*of(k.of(id)) += n
		}
		if !full {
			return nil
		}
		if i := slices.IndexFunc(queues, func(q queueTimes) bool { return q.id == last }); i >= 0 {
			if err := single(ctx, queues[i]); err != nil {
				return err
			}
		}
		after = last
	}
}

func (k *counting) completed(ctx context.Context, q queueTimes) error {
	return k.finishedOf(ctx, q, qCountCompletedQueue, q.completedFrom(k.now), &k.of(q.id).Completed)
}

func (k *counting) dead(ctx context.Context, q queueTimes) error {
	return k.finishedOf(ctx, q, qCountDeadQueue, q.deadFrom(k.now), &k.of(q.id).Dead)
}

// addFinishedInQueue adds to sum the queue's messages that finished after the given time.
func (k *counting) finishedOf(ctx context.Context, q queueTimes, st statement, after time.Time, sum *int64) error {
	lastID := int64(math.MaxInt64)
	for {
		var (
			n    int64
			last sql.NullTime
			id   sql.NullInt64
			full bool
		)
		err := k.page(ctx, func(c *session, limit int64) error {
			by := args(a("queue_id", q.id), a("after_time", c.s.engine.Values.Time(after)), a("after_id", lastID), a("limit", limit))
			err := c.one(ctx, st, by, &n, &last, &id)
			full = n == limit
			return err
		})
		if err != nil {
			return err
		}
		if *sum += n; !full {
			return nil
		}
		after, lastID = utc(last), id.Int64
	}
}

// count counts the given queues, or all queues if ids is empty.
func (s *Store) take(ctx context.Context, ids []int32, between func() error) (*counting, error) {
	k := &counting{s: s, between: between, stats: make(map[int32]*storage.QueueStats)}
	var queues []queueTimes
	err := s.read(ctx, "count", func(c *session) (err error) {
		if len(ids) == 0 {
			queues, k.now, err = c.allQueues(ctx)
			return err
		}
		queues = nil
		for _, id := range ids {
			some, now, err := c.queueTimes(ctx, id-1, 1)
			if err != nil {
				return err
			}
			if len(some) > 0 && some[0].id == id && k.stats[id] == nil {
				queues, k.now = append(queues, some[0]), now
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	for _, q := range queues {
		k.stats[q.id] = &storage.QueueStats{AsOf: k.now}
	}
	if len(ids) == 0 {
		return k, k.all(ctx, queues)
	}
	for _, q := range queues {
		if err := k.one(ctx, q); err != nil {
			return nil, err
		}
	}
	return k, nil
}

// QueueStats implements storage.Inspector.
func (s *Store) QueueStats(ctx context.Context, queueID int32) (storage.QueueStats, error) {
	k, err := s.take(ctx, []int32{queueID}, func() error { return nil })
	if err != nil {
		return storage.QueueStats{}, err
	}
	if st := k.stats[queueID]; st != nil {
		return *st, nil
	}
	return storage.QueueStats{}, s.classify("queue stats", storage.ErrQueueNotFound, false)
}

// StoredStats implements storage.Inspector.
func (s *Store) StoredStats(ctx context.Context, queueID int32) (storage.QueueStats, error) {
	var st storage.QueueStats
	err := s.read(ctx, "stored stats", func(c *session) error {
		var (
			asOf, oldest sql.NullTime
			n            [7]sql.NullInt64
		)
		err := c.one(ctx, qStatsGet, args(a("queue_id", queueID)), &asOf, &n[0], &n[1], &n[2], &n[3], &n[4], &n[5], &n[6], &oldest)
		if errors.Is(err, sql.ErrNoRows) {
			return storage.ErrQueueNotFound
		}
		st = storage.QueueStats{
			AsOf: utc(asOf), Ready: n[0].Int64, Delayed: n[1].Int64, Blocked: n[2].Int64, Leased: n[3].Int64,
			LeaseExpired: n[4].Int64, Completed: n[5].Int64, Dead: n[6].Int64, OldestReady: utc(oldest),
		}
		return err
	})
	if err != nil {
		return storage.QueueStats{}, err
	}
	return st, nil
}

// Count implements storage.Maintenance. A row of job_lock serves as the lease that elects one
// replica to count all queues.
func (s *Store) Count(ctx context.Context, p storage.CountParams) (storage.CountResult, error) {
	if len(p.Queues) > 0 {
		k, err := s.take(ctx, p.Queues, func() error { return nil })
		if err != nil {
			return storage.CountResult{}, err
		}
		return storage.CountResult{Counted: len(k.stats)}, s.keepCounts(ctx, k, 0)
	}
	return core.CountAll(ctx, s.countTurn, func(ctx context.Context, checkpoint func() error) (int, error) {
		k, err := s.take(ctx, nil, checkpoint)
		if err != nil {
			return 0, err
		}
		return len(k.stats), s.keepCounts(ctx, k, core.CountRefresh)
	}, func(ctx context.Context, holder [16]byte, pause time.Duration) error {
		return s.write(ctx, "count", func(c *session) (verdict, error) {
			_, err := c.change(ctx, qTurnDone, a("holder", s.engine.Values.Token(holder)), a("pause_us", pause.Microseconds()))
			return commit, err
		})
	})
}

// acquireCountLease takes or renews the count lease and reports whether it succeeded.
func (s *Store) countTurn(ctx context.Context, me [16]byte) (mine bool, err error) {
	err = s.write(ctx, "count", func(c *session) (verdict, error) {
		n, err := c.change(ctx, qTurnTake, a("holder", s.engine.Values.Token(me)))
		mine = n > 0
		return verdict(mine), err
	})
	return mine, err
}

// storeCounts stores the counts in small transactions. It skips a queue whose stored counts are
// newer, or are equal and younger than idle.
func (s *Store) keepCounts(ctx context.Context, k *counting, idle time.Duration) error {
	ids := slices.Sorted(maps.Keys(k.stats))
	for some := range slices.Chunk(ids, countKept) {
		rows := make([][]any, len(some))
		for i, id := range some {
			st := k.stats[id]
			rows[i] = []any{id, st.Ready, st.Delayed, st.Blocked, st.Leased, st.LeaseExpired, st.Completed, st.Dead, nil}
			if !st.OldestReady.IsZero() {
				rows[i][8] = instant(st.OldestReady)
			}
		}
		err := s.write(ctx, "count", func(c *session) (verdict, error) {
			asOf := a("as_of", s.engine.Values.Time(k.now))
			n, err := c.change(ctx, qStatsUpdate, c.list(rows), asOf, a("idle_time", s.engine.Values.Time(k.now.Add(-idle))))
			if err == nil && n < int64(len(rows)) {
				_, err = c.change(ctx, qStatsInsert, c.list(rows), asOf)
			}
			if err != nil && s.engine.Errors.Duplicate(err) {
				err = errAgain // another replica inserted counts for the same queue
			}
			return commit, err
		})
		if err != nil {
			return err
		}
	}
	return nil
}
