package postgres

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/queuebox/queuebox/storage"
)

const (
	// retainRows and retainBytes limit what one statement deletes.
	retainRows  = 1000
	retainBytes = 16 << 20
	// retainStatements limits the number of statements per Retain call.
	retainStatements = 20
	// retainKeyRows is the page size for deleting a partition's idempotency keys.
	retainKeyRows = 2000
	// dropWindow is how long expired rows may wait for their partition to be dropped instead of
	// being deleted individually. Reads already exclude them.
	dropIsNear = 3 * time.Hour
)

// expiredPartition is an hourly partition that is past one queue's retention. If queueID is nil, it
// has expired for all queues and can be dropped.
type hour struct {
	parent, name string
	from, until  time.Time
	queueID      *int32
}

// Retain implements storage.Maintenance. Each statement is a separate transaction that tries an
// advisory lock, and the call stops if another replica has it.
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
	beaten     bool // another replica has the retention lock
}

func (r *retention) run(ctx context.Context) error {
	s := r.store
	for _, sql := range []string{s.sql.retainDead, s.sql.retainCompleted} {
		if err := r.rows(ctx, sql, true); err != nil || r.beaten {
			return err
		}
	}
	if err := r.rows(ctx, s.sql.retainSettlement, false); err != nil || r.beaten {
		return err
	}
	hours, err := r.hours(ctx)
	if err != nil {
		return err
	}
	for _, h := range hours {
		switch {
		case r.beaten:
			return nil
		case h.queueID == nil:
			err = r.drop(ctx, h)
		case h.parent == "completed":
			err = r.rows(ctx, s.sql.retainCompletedHour, true, *h.queueID, h.from, h.until)
		default:
			err = r.rows(ctx, s.sql.retainSettlementHour, false, *h.queueID, h.from, h.until)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// rows repeats a delete statement until no rows remain or a limit is reached. The statement takes a
// row limit, a byte limit if sized is set, and then more.
func (r *retention) rows(ctx context.Context, sql string, sized bool, more ...any) error {
	for left := true; left && !r.beaten; {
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
			had  bool
			gone int64
			now  time.Time
		)
		err := r.store.write(ctx, "retain", step{sql: sql, args: append(args, more...), scan: one(func(rows pgx.Rows) error {
			return rows.Scan(&now, &had, &gone, &left)
		})})
		if err != nil {
			return err
		}
		r.beaten = !had
		r.out.Now = now.UTC()
		r.out.Deleted += int(gone)
		// If rows remain but none was deleted, they are locked. Leave them for the next call.
		left = left && gone > 0
	}
	return nil
}

func (r *retention) hours(ctx context.Context) (hours []hour, err error) {
	err = r.store.read(ctx, "retain: list partitions", step{
		sql: r.store.sql.retainHours, args: []any{dropIsNear.Microseconds()},
		scan: each(func() { hours = nil }, func(rows pgx.Rows) error {
			var h hour
			err := rows.Scan(&h.parent, &h.name, &h.from, &h.until, &h.queueID)
			hours = append(hours, h)
			return err
		}),
	})
	return hours, err
}

// drop deletes the idempotency keys of a partition's messages, then drops the partition.
func (r *retention) drop(ctx context.Context, h hour) error {
	if h.parent == "completed" {
		if free, err := r.keys(ctx, h); err != nil || !free || r.beaten {
			return err
		}
	}
	table := pgx.Identifier{"queuebox", h.name}.Sanitize()
	var had bool
	err := r.store.transact(ctx, "retain: drop",
		[]step{
			// A waiting DROP blocks all completions, so keep the timeout short.
			{sql: "SELECT set_config('lock_timeout', '50ms', true)"},
			{sql: onlyOne, scan: one(func(rows pgx.Rows) error { return rows.Scan(&had) })},
		},
		func() ([]step, bool) { return []step{{sql: "DROP TABLE " + table}}, had },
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
	r.beaten = !had
	if had {
		r.out.PartitionsDropped++
	}
	return nil
}

// keyPass tracks the deletion of a partition's idempotency keys across Retain calls.
type keyPass struct {
	hour  string
	after storage.Ref
	held  bool // a locked key was skipped
}

// keys deletes a partition's idempotency keys and reports whether all of them are gone.
func (r *retention) keys(ctx context.Context, h hour) (free bool, err error) {
	r.store.retainLock.Lock()
	defer r.store.retainLock.Unlock()
	pass := &r.store.retainKeys
	if pass.hour != h.name {
		*pass = keyPass{hour: h.name}
	}
	for {
		if r.statements >= retainStatements {
			r.out.More = true
			return false, nil
		}
		r.statements++
		var (
			had      bool
			held     int64
			queueID  *int32
			position *int64
		)
		err := r.store.write(ctx, "retain: keys", step{
			sql: r.store.sql.retainKeys, args: []any{int64(retainKeyRows), h.from, h.until, pass.after.QueueID, pass.after.Position},
			scan: one(func(rows pgx.Rows) error { return rows.Scan(&had, &held, &queueID, &position) }),
		})
		if err != nil {
			return false, err
		}
		if !had {
			r.beaten = true
			return false, nil
		}
		pass.held = pass.held || held > 0
		if queueID == nil {
			free = !pass.held
			*pass = keyPass{}
			return free, nil
		}
		pass.after = storage.Ref{QueueID: *queueID, Position: *position}
	}
}

// tryRetentionLock tries the advisory lock that all retention statements use.
const onlyOne = "SELECT pg_try_advisory_xact_lock(7420742074207423)"
