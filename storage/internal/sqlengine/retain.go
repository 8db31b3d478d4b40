package sqlengine

import (
	"context"
	"sync"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qRetainLock statement = "retain_lock"

	qRetainCompleted       statement = "retain_completed"
	qRetainCompletedKeys   statement = "retain_completed_keys"
	qRetainCompletedLock   statement = "retain_completed_lock"
	qRetainCompletedFree   statement = "retain_completed_free"
	qRetainCompletedDelete statement = "retain_completed_delete"
	qRetainCompletedOldest statement = "retain_completed_oldest"

	qRetainDead       statement = "retain_dead"
	qRetainDeadKeys   statement = "retain_dead_keys"
	qRetainDeadLock   statement = "retain_dead_lock"
	qRetainDeadFree   statement = "retain_dead_free"
	qRetainDeadDelete statement = "retain_dead_delete"
	qRetainDeadOldest statement = "retain_dead_oldest"

	qRetainCancelled       statement = "retain_cancelled"
	qRetainCancelledOldest statement = "retain_cancelled_oldest"

	qRetainHistory       statement = "retain_history"
	qRetainHistoryDelete statement = "retain_history_delete"
	qRetainHistoryOldest statement = "retain_history_oldest"
)

const (
	// retainRows and retainBytes limit one Retain transaction.
	retainRows  = 500
	retainBytes = 8 << 20
	// retainBatches limits the transactions per call, regardless of RetainParams.Limit.
	retainBatches = 40
	// minHistoryRetention is the minimum lifetime of a settlement history entry (S5).
	minHistoryRetention = 10 * time.Minute
	// retainSlack is the longest expected delay between a row's timestamp and its commit.
	retainSlack = time.Minute
	// watermarkLifetime is how long Retain remembers where to resume scanning each table (see
	// watermarks). After that, it scans from the beginning again.
	watermarkLifetime = time.Hour
)

// retentionRule holds the statements that delete one kind of row after its retention period.
//
//	find:   locks the oldest expired rows
//	keys:   selects those that own an idempotency key
//	lock:   locks their idempotency keys
//	free:   deletes their idempotency keys
//	remove: deletes the expired rows
//	oldest: reads the earliest remaining timestamp
type retentionRule struct {
	find, keys, lock, free, remove, oldest statement
	period                                 func(q queueRetention) (d time.Duration, forever bool)
}

func retentionRules() []retentionRule {
	completed := func(q queueRetention) (time.Duration, bool) { return q.completedRetention, false }
	dead := func(q queueRetention) (time.Duration, bool) { return q.deadRetention, q.deadRetention == 0 }
	history := func(q queueRetention) (time.Duration, bool) {
		return max(q.completedRetention, minHistoryRetention), false
	}
	return []retentionRule{
		{
			qRetainCompleted, qRetainCompletedKeys, qRetainCompletedLock, qRetainCompletedFree, qRetainCompletedDelete,
			qRetainCompletedOldest, completed,
		},
		{
			qRetainDead, qRetainDeadKeys, qRetainDeadLock, qRetainDeadFree, qRetainDeadDelete,
			qRetainDeadOldest, dead,
		},
		// Cancelled messages use the retention period of completed messages.
		{
			qRetainCancelled, qRetainDeadKeys, qRetainDeadLock, qRetainDeadFree, qRetainDeadDelete,
			qRetainCancelledOldest, completed,
		},
		{find: qRetainHistory, remove: qRetainHistoryDelete, oldest: qRetainHistoryOldest, period: history},
	}
}

// watermarks caches, for each queue and retentionRule, a time before which all rows have been
// deleted. Retain uses it to skip queues that have nothing to delete and to avoid scanning the
// index entries of deleted rows. It is only a hint and is reset hourly.
type watermarks struct {
	mu    sync.Mutex
	since time.Time
	times map[watermarkKey]time.Time
}

type watermarkKey struct {
	queueID int64
	kind    int
}

// Retain implements storage.Maintenance. It deletes the oldest rows first, in small transactions
// that skip locked rows. Every transaction locks a row of job_lock, and Retain returns early if
// another replica holds that lock.
func (s *Store) Retain(ctx context.Context, p storage.RetainParams) (storage.RetainResult, error) {
	if !s.watermarks.mu.TryLock() {
		now, err := s.Now(ctx) // another Retain is running on this store
		return storage.RetainResult{Now: now}, err
	}
	defer s.watermarks.mu.Unlock()
	if s.watermarks.times == nil || time.Since(s.watermarks.since) > watermarkLifetime {
		s.watermarks.times, s.watermarks.since = make(map[watermarkKey]time.Time), time.Now() //nolint:forbidigo // Measures a local interval.
	}
	r := retention{s: s, left: max(p.Limit, 1)}
	var queues []queueRetention
	err := s.read(ctx, "retain", func(c *session) (err error) {
		if queues, r.out.Now, err = c.allQueues(ctx); err == nil && len(queues) == 0 {
			r.out.Now, err = c.now(ctx)
		}
		return err
	})
	if err != nil {
		return storage.RetainResult{}, err
	}
	for _, q := range queues {
		for n, k := range retentionRules() {
			period, forever := k.period(q)
			from := s.watermarks.times[watermarkKey{q.id, n}]
			if forever || from.Add(period).After(r.out.Now) {
				continue
			}
			if r.left <= 0 || r.batches >= retainBatches {
				r.out.More = true
				return r.out, nil
			}
			if err := r.run(ctx, q.id, k, watermarkKey{q.id, n}); err != nil || r.contended {
				return r.out, err
			}
		}
	}
	r.out.More = r.out.More || r.left <= 0
	return r.out, nil
}

// retention holds the state of one Retain call.
type retention struct {
	s         *Store
	left      int // number of rows that this call may still delete
	batches   int
	out       storage.RetainResult
	contended bool // another replica holds the job lock
}

// expiredRow is a row past its retention period.
type expiredRow struct {
	id    int64
	token [16]byte
	time  time.Time
	bytes int64
}

// run deletes one queue's rows that are past retention under rule k, until none remain or the call
// reaches its row or transaction limit. It then records where the next scan should start.
func (r *retention) run(ctx context.Context, queueID int64, k retentionRule, f watermarkKey) error {
	start := r.s.watermarks.times[f]
	if start.Before(earliest) {
		start = earliest
	}
	from := start
	for more := true; more; {
		if r.left <= 0 || r.batches >= retainBatches {
			r.out.More = true
			break
		}
		r.batches++
		b, err := r.batch(ctx, queueID, k, from)
		if err != nil {
			return err
		}
		if r.contended = b.contended; r.contended {
			return nil
		}
		r.left -= b.deleted
		if k.keys != "" {
			r.out.Deleted += b.deleted
		}
		if !b.last.IsZero() {
			from = b.last
		}
		// If the batch deleted nothing, its rows or their idempotency keys were locked. Leave them
		// for the next Retain call.
		more = b.more && b.deleted > 0
	}
	// Look for the oldest remaining row from where this scan began, because the scan may have
	// skipped locked rows.
	return r.updateWatermark(ctx, queueID, k, f, start)
}

// updateWatermark records the timestamp of the oldest remaining row, so that the next Retain call
// can start scanning there.
func (r *retention) updateWatermark(ctx context.Context, queueID int64, k retentionRule, f watermarkKey, from time.Time) error {
	return r.s.read(ctx, "retain", func(c *session) error {
		now, err := c.now(ctx)
		if err != nil {
			return err
		}
		next := now.Add(-retainSlack)
		params := args(arg("queue_id", queueID), arg("from", c.s.engine.Values.Time(from)))
		err = c.each(ctx, k.oldest, params, func(rows Row) error {
			var oldest time.Time
			err := rows.Scan(&oldest)
			if oldest = oldest.UTC(); oldest.Before(next) {
				next = oldest
			}
			return err
		})
		if err == nil {
			r.s.watermarks.times[f] = next
		}
		return err
	})
}

// retentionBatch is the result of one Retain transaction.
type retentionBatch struct {
	contended bool
	deleted   int
	more      bool      // more expired rows may remain
	last      time.Time // timestamp of the last row examined
}

func (r *retention) batch(ctx context.Context, queueID int64, k retentionRule, from time.Time) (out retentionBatch, err error) {
	err = r.s.write(ctx, "retain", func(c *session) (txAction, error) {
		out = retentionBatch{contended: true}
		err := c.each(ctx, qRetainLock, nil, func(Row) error { out.contended = false; return nil })
		if err != nil || out.contended {
			return rollback, err
		}
		// Read the retention period again in case it has changed.
		queues, now, err := c.readRetentions(ctx, queueID-1, 1)
		if err != nil || len(queues) == 0 || queues[0].id != queueID {
			return rollback, err
		}
		period, forever := k.period(queues[0])
		if forever {
			return rollback, nil
		}
		limit := min(retainRows, r.left)
		rows, err := c.lockExpired(ctx, queueID, k, from, now.Add(-period), limit)
		if err != nil || len(rows) == 0 {
			return rollback, err
		}
		out.more = len(rows) == limit
		n := core.Fit(rows, limit, retainBytes, func(o *expiredRow) int64 { return o.bytes })
		out.more = out.more || n < len(rows)
		rows = rows[:n]
		out.last = rows[n-1].time
		if k.keys != "" {
			rows, err = c.freeKeys(ctx, k, rows)
		}
		if err != nil || len(rows) == 0 {
			return rollback, err
		}
		deleted, err := c.exec(ctx, k.remove, c.expiredList(rows))
		out.deleted = int(deleted)
		return txAction(deleted > 0), err
	})
	return out, err
}

// lockExpired locks and returns up to limit of the queue's oldest rows in the given time range,
// skipping locked rows.
func (c *session) lockExpired(ctx context.Context, queueID int64, k retentionRule, from, until time.Time, limit int) ([]expiredRow, error) {
	v := c.s.engine.Values
	var rows []expiredRow
	params := args(arg("queue_id", queueID), arg("from", v.Time(from)), arg("until", v.Time(until)), arg("limit", int64(limit)))
	err := c.each(ctx, k.find, params, func(r Row) error {
		var o expiredRow
		err := r.Scan(&o.id, v.ScanToken(&o.token), &o.time, &o.bytes)
		o.time = o.time.UTC()
		rows = append(rows, o)
		return err
	})
	return rows, err
}

// expiredList encodes rows as a list of (id, token) pairs. The token matters only for the
// settlement history, whose primary key includes it.
func (c *session) expiredList(rows []expiredRow) Arg {
	list := make([][]any, len(rows))
	for i, o := range rows {
		list[i] = []any{o.id, c.s.engine.Values.TokenText(o.token)}
	}
	return c.list(list)
}

// freeKeys deletes the idempotency keys that still refer to the rows (E5) and returns the rows that
// can be deleted. A row whose key is locked is left for the next call.
func (c *session) freeKeys(ctx context.Context, k retentionRule, rows []expiredRow) ([]expiredRow, error) {
	hasKey, err := c.queryIDSet(ctx, k.keys, c.expiredList(rows))
	if err != nil || len(hasKey) == 0 {
		return rows, err
	}
	ids := make([]int64, 0, len(hasKey))
	for _, o := range rows {
		if hasKey[o.id] {
			ids = append(ids, o.id)
		}
	}
	locked, err := c.queryIDSet(ctx, k.lock, c.ids(ids))
	if err != nil {
		return nil, err
	}
	ids = ids[:0]
	var deletable []expiredRow
	for _, o := range rows {
		switch {
		case locked[o.id]:
			ids = append(ids, o.id)
		case hasKey[o.id]:
			continue
		}
		deletable = append(deletable, o)
	}
	if len(ids) > 0 {
		_, err = c.exec(ctx, k.free, c.ids(ids))
	}
	return deletable, err
}

// queryIDSet is like queryIDs but returns a set.
func (c *session) queryIDSet(ctx context.Context, q statement, list Arg) (map[int64]bool, error) {
	ids := make(map[int64]bool)
	err := c.each(ctx, q, args(list), func(rows Row) error {
		var id int64
		err := rows.Scan(&id)
		ids[id] = true
		return err
	})
	return ids, err
}
