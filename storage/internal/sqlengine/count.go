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
	qQueueRetention      statement = "queue_retention"
	qCountAcquire        statement = "count_acquire"
	qCountRelease        statement = "count_release"
	qStatsGet            statement = "stats_get"
	qStatsUpdate         statement = "stats_update"
	qStatsInsert         statement = "stats_insert"
)

const (
	// When counting messages, the first statement reads at most firstCountRows rows and each later
	// statement reads at most countRows.
	firstCountRows = 1000
	countRows      = 20000
	// queuesPerRead limits the queues that one statement reads. queuesPerWrite limits the queues
	// whose statistics one statement stores.
	queuesPerRead  = 500
	queuesPerWrite = 200
)

// queueRetention holds a queue's retention periods.
type queueRetention struct {
	id                                int64
	completedRetention, deadRetention time.Duration
}

// completedCutoff and deadCutoff return the start of the retention period. A message that finished
// at or before that time is no longer retained.
func (q queueRetention) completedCutoff(now time.Time) time.Time {
	return now.Add(-q.completedRetention)
}

func (q queueRetention) deadCutoff(now time.Time) time.Time {
	if q.deadRetention == 0 {
		return earliest
	}
	return now.Add(-q.deadRetention)
}

// readRetentions returns the retention periods of up to limit queues whose ids exceed after. It
// also returns the database time, which is zero if no queue matched.
func (c *session) readRetentions(ctx context.Context, after int64, limit int) (queues []queueRetention, now time.Time, err error) {
	params := args(arg("after", after), arg("limit", int64(limit)))
	err = c.each(ctx, qQueueRetention, params, func(rows Row) error {
		var (
			q               queueRetention
			completed, dead int64
		)
		err := rows.Scan(&q.id, &completed, &dead, &now)
		q.completedRetention, q.deadRetention = microseconds(completed), microseconds(dead)
		queues = append(queues, q)
		return err
	})
	return queues, now.UTC(), err
}

// allQueues reads the retention periods of all queues, ordered by id.
func (c *session) allQueues(ctx context.Context) (queues []queueRetention, now time.Time, err error) {
	for after := int64(0); ; {
		chunk, at, err := c.readRetentions(ctx, after, queuesPerRead)
		if err != nil {
			return nil, now, err
		}
		if queues = append(queues, chunk...); len(chunk) > 0 {
			after, now = chunk[len(chunk)-1].id, at
		}
		if len(chunk) < queuesPerRead {
			return queues, now, nil
		}
	}
}

// counter accumulates queue statistics over several queries. Messages can change between the
// queries, so the counts of a large, busy queue are approximate.
type counter struct {
	s          *Store
	now        time.Time
	checkpoint func() error // called before each batch of rows is counted
	stats      map[int64]*storage.QueueStats
	// statements is the number of row-limited count queries run so far.
	statements int
}

// statsFor returns a queue's counts, or a throwaway value if the queue was created after the count
// began.
func (k *counter) statsFor(id int64) *storage.QueueStats {
	if st := k.stats[id]; st != nil {
		return st
	}
	return &storage.QueueStats{}
}

// page calls fn to count the next batch of messages, passing it the maximum number of rows to read.
func (k *counter) page(ctx context.Context, fn func(c *session, limit int64) error) error {
	if err := k.checkpoint(); err != nil {
		return err
	}
	limit := int64(countRows)
	if k.statements++; k.statements == 1 {
		limit = firstCountRows
	}
	return k.s.read(ctx, "count", func(c *session) error { return fn(c, limit) })
}

// countAll counts the messages of every queue in one pass over each table.
func (k *counter) countAll(ctx context.Context, queues []queueRetention) error {
	last, more := int64(0), true
	for more {
		err := k.page(ctx, func(c *session, limit int64) error {
			n, id, err := k.addLive(ctx, c, qCountLive, args(arg("after", last), arg("limit", limit), k.nowArg()))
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
	if err := k.addFinished(ctx, queues, qCountCompleted, completed, k.addCompleted); err != nil {
		return err
	}
	return k.addFinished(ctx, queues, qCountDead, dead, k.addDead)
}

// countQueue counts the messages of one queue. It reads all live messages in a single query,
// because it is normally used only for new queues that have no stored statistics yet.
func (k *counter) countQueue(ctx context.Context, q queueRetention) error {
	err := k.s.read(ctx, "count", func(c *session) error {
		_, _, err := k.addLive(ctx, c, qCountLiveQueue, args(arg("queue_id", q.id), k.nowArg()))
		return err
	})
	if err == nil {
		err = k.addCompleted(ctx, q)
	}
	if err == nil {
		err = k.addDead(ctx, q)
	}
	return err
}

func (k *counter) nowArg() Arg { return arg("now", k.s.engine.Values.Time(k.now)) }

// addLive runs a query that counts live messages per queue (see {{count_columns}}) and adds the
// counts to k.stats. It returns the number of messages scanned and their highest id.
func (k *counter) addLive(ctx context.Context, c *session, q statement, params []Arg) (n, last int64, err error) {
	// A failed read may be retried, so apply the counts only after it succeeds.
	var pages []func()
	err = c.each(ctx, q, params, func(rows Row) error {
		var (
			p       storage.QueueStats
			id      int64
			scanned int64
			until   int64
			oldest  sql.NullTime
		)
		err := rows.Scan(&id, &scanned, &until, &p.Ready, &p.Delayed, &p.Blocked, &p.Leased, &p.LeaseExpired, &p.Completed, &p.Dead, &oldest)
		p.OldestReady = utc(oldest)
		n, last = n+scanned, max(last, until)
		pages = append(pages, func() { addStats(k.statsFor(id), p) })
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

// addFinished counts finished messages, covering many queues in each query. A query that reaches
// its row limit may have read only part of its last queue, so addFinished calls the function named
// single to recount that queue.
func (k *counter) addFinished(
	ctx context.Context, queues []queueRetention, q statement, field func(*storage.QueueStats) *int64, single func(context.Context, queueRetention) error,
) error {
	after := int64(0)
	for {
		var (
			retained map[int64]int64
			last     int64
			full     bool
		)
		err := k.page(ctx, func(c *session, limit int64) error {
			var n int64
			retained, last = make(map[int64]int64), after
			err := c.each(ctx, q, args(arg("after", after), arg("limit", limit)), func(rows Row) error {
				var scanned, count int64
				err := rows.Scan(&last, &scanned, &count)
				retained[last] = count
				n += scanned
				return err
			})
			full = n == limit
			return err
		})
		if err != nil {
			return err
		}
		if full {
			delete(retained, last)
		}
		for id, n := range retained {
			*field(k.statsFor(id)) += n
		}
		if !full {
			return nil
		}
		if i := slices.IndexFunc(queues, func(q queueRetention) bool { return q.id == last }); i >= 0 {
			if err := single(ctx, queues[i]); err != nil {
				return err
			}
		}
		after = last
	}
}

func (k *counter) addCompleted(ctx context.Context, q queueRetention) error {
	return k.addFinishedInQueue(ctx, q, qCountCompletedQueue, q.completedCutoff(k.now), &k.statsFor(q.id).Completed)
}

func (k *counter) addDead(ctx context.Context, q queueRetention) error {
	return k.addFinishedInQueue(ctx, q, qCountDeadQueue, q.deadCutoff(k.now), &k.statsFor(q.id).Dead)
}

// addFinishedInQueue counts the queue's messages that finished after the given time and adds the
// count to *sum.
func (k *counter) addFinishedInQueue(ctx context.Context, q queueRetention, st statement, after time.Time, sum *int64) error {
	lastID := int64(math.MaxInt64)
	for {
		var (
			n    int64
			last sql.NullTime
			id   sql.NullInt64
			full bool
		)
		err := k.page(ctx, func(c *session, limit int64) error {
			params := args(arg("queue_id", q.id), arg("after_time", c.s.engine.Values.Time(after)), arg("after_id", lastID), arg("limit", limit))
			err := c.one(ctx, st, params, &n, &last, &id)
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

// count computes the statistics of the given queues, or of all queues if ids is empty.
func (s *Store) count(ctx context.Context, ids []int64, checkpoint func() error) (*counter, error) {
	k := &counter{s: s, checkpoint: checkpoint, stats: make(map[int64]*storage.QueueStats)}
	var queues []queueRetention
	err := s.read(ctx, "count", func(c *session) (err error) {
		if len(ids) == 0 {
			queues, k.now, err = c.allQueues(ctx)
			return err
		}
		queues = nil
		for _, id := range ids {
			chunk, now, err := c.readRetentions(ctx, id-1, 1)
			if err != nil {
				return err
			}
			if len(chunk) > 0 && chunk[0].id == id && k.stats[id] == nil {
				queues, k.now = append(queues, chunk[0]), now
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
		return k, k.countAll(ctx, queues)
	}
	for _, q := range queues {
		if err := k.countQueue(ctx, q); err != nil {
			return nil, err
		}
	}
	return k, nil
}

// QueueStats implements storage.Inspector.
func (s *Store) QueueStats(ctx context.Context, queueID int64) (storage.QueueStats, error) {
	k, err := s.count(ctx, []int64{queueID}, func() error { return nil })
	if err != nil {
		return storage.QueueStats{}, err
	}
	if st := k.stats[queueID]; st != nil {
		return *st, nil
	}
	return storage.QueueStats{}, s.classify("queue stats", storage.ErrQueueNotFound, false)
}

// StoredStats implements storage.Inspector.
func (s *Store) StoredStats(ctx context.Context, queueID int64) (storage.QueueStats, error) {
	var st storage.QueueStats
	err := s.read(ctx, "stored stats", func(c *session) error {
		var (
			asOf, oldest sql.NullTime
			n            [7]sql.NullInt64
		)
		err := c.one(ctx, qStatsGet, args(arg("queue_id", queueID)), &asOf, &n[0], &n[1], &n[2], &n[3], &n[4], &n[5], &n[6], &oldest)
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

// Count implements storage.Maintenance. A lease, stored in the job_lock table, ensures that only
// one replica at a time recomputes the statistics of all queues.
func (s *Store) Count(ctx context.Context, p storage.CountParams) (storage.CountResult, error) {
	if len(p.Queues) > 0 {
		k, err := s.count(ctx, p.Queues, func() error { return nil })
		if err != nil {
			return storage.CountResult{}, err
		}
		return storage.CountResult{Counted: len(k.stats)}, s.storeCounts(ctx, k, 0)
	}
	return core.CountAll(ctx, s.acquireCountLease, func(ctx context.Context, checkpoint func() error) (int, error) {
		k, err := s.count(ctx, nil, checkpoint)
		if err != nil {
			return 0, err
		}
		return len(k.stats), s.storeCounts(ctx, k, core.CountRefresh)
	}, func(ctx context.Context, holder [16]byte, pause time.Duration) error {
		return s.write(ctx, "count", func(c *session) (txAction, error) {
			_, err := c.exec(ctx, qCountRelease, arg("holder", s.engine.Values.Token(holder)), arg("pause_us", pause.Microseconds()))
			return commit, err
		})
	})
}

// acquireCountLease takes or renews the lease that lets this replica recompute the statistics of
// all queues. It reports whether it succeeded.
func (s *Store) acquireCountLease(ctx context.Context, holder [16]byte) (acquired bool, err error) {
	err = s.write(ctx, "count", func(c *session) (txAction, error) {
		n, err := c.exec(ctx, qCountAcquire, arg("holder", s.engine.Values.Token(holder)))
		acquired = n > 0
		return txAction(acquired), err
	})
	return acquired, err
}

// storeCounts saves the queue statistics in small transactions. It skips a queue whose stored
// statistics are newer. It also skips a queue whose stored statistics are identical, unless their
// age exceeds the idle argument.
func (s *Store) storeCounts(ctx context.Context, k *counter, idle time.Duration) error {
	ids := slices.Sorted(maps.Keys(k.stats))
	for chunk := range slices.Chunk(ids, queuesPerWrite) {
		rows := make([][]any, len(chunk))
		for i, id := range chunk {
			st := k.stats[id]
			rows[i] = []any{id, st.Ready, st.Delayed, st.Blocked, st.Leased, st.LeaseExpired, st.Completed, st.Dead, nil}
			if !st.OldestReady.IsZero() {
				rows[i][8] = jsonTime(st.OldestReady)
			}
		}
		err := s.write(ctx, "count", func(c *session) (txAction, error) {
			asOf := arg("as_of", s.engine.Values.Time(k.now))
			n, err := c.exec(ctx, qStatsUpdate, c.list(rows), asOf, arg("idle_time", s.engine.Values.Time(k.now.Add(-idle))))
			if err == nil && n < int64(len(rows)) {
				_, err = c.exec(ctx, qStatsInsert, c.list(rows), asOf)
			}
			if err != nil && s.runner.Duplicate(err) {
				err = errConflict // another replica inserted counts for the same queue
			}
			return commit, err
		})
		if err != nil {
			return err
		}
	}
	return nil
}
