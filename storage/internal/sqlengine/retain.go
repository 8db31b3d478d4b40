package sqlengine

import (
	"context"
	"database/sql"
	"errors"
	"time"

	"github.com/queuebox/queuebox/internal/retry"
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
	// retainRows and retainBytes limit how much one Retain transaction deletes.
	retainRows  = 500
	retainBytes = 8 << 20
	// minHistoryRetention is the minimum lifetime of a settlement history entry (S5).
	minHistoryRetention = 10 * time.Minute
)

// retentionRule holds the statements that delete one kind of row after its retention period.
//
//	find:   locks the oldest expired rows
//	keys:   selects those that own an idempotency key
//	lock:   locks their idempotency keys
//	free:   deletes their idempotency keys
//	remove: deletes the expired rows
//	oldest: lists the queues with expired rows
type retentionRule struct {
	find, keys, lock, free, remove, oldest statement
	period                                 func(q queueRetention) (d time.Duration, forever bool)
}

// retentionRules returns the rules, indexed by core.RowKind.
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

// Retain implements storage.Maintenance. Only one replica deletes at a time: each transaction first
// tries to lock a row of the job_lock table, and deletes nothing if another replica holds that
// lock.
func (s *Store) Retain(ctx context.Context, p storage.RetainParams) (storage.RetainResult, error) {
	return s.retention.Retain(ctx, p)
}

// searchExpired implements core.Retention.Search.
func (s *Store) searchExpired(ctx context.Context, kind core.RowKind) (map[int64]time.Time, error) {
	k := retentionRules()[kind]
	found := map[int64]time.Time{}
	err := s.read(ctx, "retain: search", func(c *session) error {
		return c.each(ctx, k.oldest, nil, func(rows Row) error {
			var (
				id     int64
				oldest time.Time
			)
			err := rows.Scan(&id, &oldest)
			found[id] = oldest.UTC()
			return err
		})
	})
	return found, err
}

// expiredRow is a row past its retention period.
type expiredRow struct {
	id    int64
	token [16]byte
	time  time.Time
	bytes int64
	key   string // the ordering key
	flow  sql.NullString
}

// deleteExpired implements core.Retention.Delete.
func (s *Store) deleteExpired(ctx context.Context, kind core.RowKind, queueID int64, from time.Time, limit int) (out core.DeletedBatch, err error) {
	k := retentionRules()[kind]
	limit = min(limit, retainRows)
	if s.limits.Pause > 0 {
		_ = retry.Sleep(ctx, s.limits.Pause) // if ctx is cancelled, the transaction returns the error
	}

	_, err = s.change(ctx, "retain", TxBulk, func(c *session) (txAction, error) {
		out = core.DeletedBatch{}
		// Only the replica that obtains this lock deletes rows.
		locked, err := c.queryIDs(ctx, qRetainLock)
		if err != nil {
			return rollback, err
		}
		if len(locked) == 0 {
			return rollback, nil
		}

		q, now, err := c.readRetention(ctx, queueID)
		period, forever := k.period(q)
		if err != nil {
			return rollback, err
		}
		if forever {
			return rollback, nil
		}

		rows, err := c.lockExpired(ctx, queueID, k, from, now.Add(-period), limit)
		if err != nil {
			return rollback, err
		}
		if len(rows) == 0 {
			return rollback, nil
		}

		n := core.Fit(rows, limit, retainBytes, func(o *expiredRow) int64 { return o.bytes })
		out.More = n == limit || n < len(rows)
		out.Last = rows[n-1].time
		rows = rows[:n]

		if k.keys != "" {
			rows, err = c.freeKeys(ctx, k, rows)
		}
		if err == nil && kind == core.DeadRows {
			rows, err = c.wakeBlocked(ctx, queueID, rows)
			for _, o := range rows {
				c.batches.Forget(queueID, storage.DecodeFlow(o.flow.String))
			}
		}
		if err != nil {
			return rollback, err
		}
		if len(rows) == 0 {
			return rollback, nil
		}

		deleted, err := c.exec(ctx, k.remove, c.expiredList(rows))
		out.Rows = int(deleted)
		return txAction(deleted > 0), err
	})
	if errors.Is(err, storage.ErrQueueNotFound) {
		return out, nil // the queue was deleted after the search
	}
	return out, err
}

// lockExpired locks and returns up to limit of the queue's oldest rows in the given time range,
// skipping locked rows.
func (c *session) lockExpired(ctx context.Context, queueID int64, k retentionRule, from, until time.Time, limit int) ([]expiredRow, error) {
	v := c.store.engine.Values
	var rows []expiredRow
	params := args(arg("queue_id", queueID), arg("from", v.Time(from)), arg("until", v.Time(until)), arg("limit", int64(limit)))
	err := c.each(ctx, k.find, params, func(r Row) error {
		var o expiredRow
		err := r.Scan(&o.id, v.ScanToken(&o.token), &o.time, &o.bytes, &o.key, &o.flow)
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
		list[i] = []any{o.id, c.store.engine.Values.TokenText(o.token)}
	}
	return c.list(list)
}

// freeKeys deletes the idempotency keys that still refer to the given expired messages (E5) and
// returns the messages that can now be deleted. It omits a message whose key another transaction
// has locked, leaving it for a later Retain call.
func (c *session) freeKeys(ctx context.Context, k retentionRule, rows []expiredRow) ([]expiredRow, error) {
	hasKey, err := c.queryIDSet(ctx, k.keys, c.expiredList(rows))
	if err != nil {
		return rows, err
	}
	if len(hasKey) == 0 {
		return rows, nil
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
