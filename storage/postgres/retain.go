package postgres

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/queuebox/queuebox/storage"
)

const (
	// retainRows and retainBytes are the maximum number of rows and payload bytes that one
	// retention statement deletes.
	retainRows  = 1000
	retainBytes = 16 << 20
	// retainStatements limits the number of statements per Retain call.
	retainStatements = 20
	// retainKeyRows is the number of messages whose idempotency keys one statement deletes before
	// their partition is dropped.
	retainKeyRows = 2000
	// dropWindow is how long expired rows may wait for their partition to be dropped instead of
	// being deleted individually. Reads already exclude them.
	dropWindow = 3 * time.Hour
)

// expiredPartition is an hourly partition that is older than the retention period of the queue
// identified by queueID. If queueID is nil, the partition has expired for all queues and can be
// dropped.
type expiredPartition struct {
	parent, name string
	from, until  time.Time
	queueID      *int64
}

// Retain implements storage.Maintenance. Each statement is a separate transaction that tries to
// take an advisory lock. Retain stops if another replica has the lock.
func (s *Store) Retain(ctx context.Context, p storage.RetainParams) (storage.RetainResult, error) {
	r := retention{store: s, limit: max(p.Limit, 1)}
	err := r.run(ctx)
	return r.out, err
}

// retention holds the state of one Retain call.
type retention struct {
	store      *Store
	limit      int
	statements int
	out        storage.RetainResult
	busy       bool // another replica has the retention lock
}

func (r *retention) run(ctx context.Context) error {
	s := r.store
	for _, sql := range []string{s.sql.retainDead, s.sql.retainCompleted} {
		if err := r.deleteRows(ctx, sql, true); err != nil || r.busy {
			return err
		}
	}
	if err := r.deleteRows(ctx, s.sql.retainSettlement, false); err != nil || r.busy {
		return err
	}
	partitions, err := r.expiredPartitions(ctx)
	if err != nil {
		return err
	}
	for _, h := range partitions {
		switch {
		case r.busy:
			return nil
		case h.queueID == nil:
			err = r.drop(ctx, h)
		case h.parent == "completed":
			err = r.deleteRows(ctx, s.sql.retainCompletedHour, true, *h.queueID, h.from, h.until)
		default:
			err = r.deleteRows(ctx, s.sql.retainSettlementHour, false, *h.queueID, h.from, h.until)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// deleteRows repeats a delete statement until no expired rows remain or the Retain call reaches its
// row or statement limit. The statement's parameters are a row limit, a byte limit (only if sized
// is true) and any extra arguments.
func (r *retention) deleteRows(ctx context.Context, sql string, sized bool, more ...any) error {
	for left := true; left && !r.busy; {
		if r.out.Deleted >= r.limit || r.statements >= retainStatements {
			r.out.More = true
			return nil
		}
		r.statements++
		args := []any{int64(min(retainRows, r.limit-r.out.Deleted))}
		if sized {
			args = append(args, int64(retainBytes))
		}
		var (
			acquired bool
			gone     int64
			now      time.Time
		)
		err := r.store.write(ctx, "retain", step{sql: sql, args: append(args, more...), scan: scanOne(func(rows pgx.Rows) error {
			return rows.Scan(&now, &acquired, &gone, &left)
		})})
		if err != nil {
			return err
		}
		r.busy = !acquired
		r.out.Now = now.UTC()
		r.out.Deleted += int(gone)
		// If rows remain but none was deleted, they are locked. Leave them for the next Retain
		// call.
		left = left && gone > 0
	}
	return nil
}

func (r *retention) expiredPartitions(ctx context.Context) (partitions []expiredPartition, err error) {
	err = r.store.read(ctx, "retain: list partitions", step{
		sql: r.store.sql.retainHours, args: []any{dropWindow.Microseconds()},
		scan: scanEach(func() { partitions = nil }, func(rows pgx.Rows) error {
			var h expiredPartition
			err := rows.Scan(&h.parent, &h.name, &h.from, &h.until, &h.queueID)
			partitions = append(partitions, h)
			return err
		}),
	})
	return partitions, err
}

// drop deletes the idempotency keys of a partition's messages, then drops the partition.
func (r *retention) drop(ctx context.Context, h expiredPartition) error {
	if h.parent == "completed" {
		if free, err := r.deleteIdempotencyKeys(ctx, h); err != nil || !free || r.busy {
			return err
		}
	}
	table := pgx.Identifier{string(r.store.schema), h.name}.Sanitize()
	var acquired bool
	err := r.store.transact(ctx, "retain: drop",
		[]step{
			// A waiting DROP blocks all completions, so keep the timeout short.
			{sql: "SELECT set_config('lock_timeout', '50ms', true)"},
			{sql: r.store.schema.Rewrite(tryRetentionLock), scan: scanOne(func(rows pgx.Rows) error { return rows.Scan(&acquired) })},
		},
		func() ([]step, bool) { return []step{{sql: "DROP TABLE " + table}}, acquired },
	)
	switch code(err) {
	case codeLockNotAvailable, codeUndefinedTable, codeInsufficientPrivilege, codeDeadlockDetected:
		// The table is busy, another replica dropped it, or the role lost its privilege.
		r.store.log.DebugContext(ctx, "partition not dropped", "partition", h.name, "code", code(err))
		return nil
	}
	if err != nil {
		return err
	}
	r.busy = !acquired
	if acquired {
		r.out.PartitionsDropped++
	}
	return nil
}

// keyDeletion tracks the deletion of a partition's idempotency keys across Retain calls.
type keyDeletion struct {
	partition string
	after     storage.Ref
	skipped   bool // a locked idempotency key was skipped
}

// deleteIdempotencyKeys deletes a partition's idempotency keys and reports whether all of them are
// gone.
func (r *retention) deleteIdempotencyKeys(ctx context.Context, h expiredPartition) (free bool, err error) {
	r.store.retainLock.Lock()
	defer r.store.retainLock.Unlock()
	pass := &r.store.retainKeys
	if pass.partition != h.name {
		*pass = keyDeletion{partition: h.name}
	}
	for {
		if r.statements >= retainStatements {
			r.out.More = true
			return false, nil
		}
		r.statements++
		var (
			acquired bool
			skipped  int64
			queueID  *int64
			position *int64
		)
		err := r.store.write(ctx, "retain: keys", step{
			sql: r.store.sql.retainKeys, args: []any{int64(retainKeyRows), h.from, h.until, pass.after.QueueID, pass.after.Position},
			scan: scanOne(func(rows pgx.Rows) error { return rows.Scan(&acquired, &skipped, &queueID, &position) }),
		})
		if err != nil {
			return false, err
		}
		if !acquired {
			r.busy = true
			return false, nil
		}
		pass.skipped = pass.skipped || skipped > 0
		if queueID == nil {
			free = !pass.skipped
			*pass = keyDeletion{}
			return free, nil
		}
		pass.after = storage.Ref{QueueID: *queueID, Position: *position}
	}
}

// tryRetentionLock tries to take the advisory lock that all retention statements use.
const tryRetentionLock = "SELECT pg_try_advisory_xact_lock(7420742074207423)"
