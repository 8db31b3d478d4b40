package mssql

import (
	"context"
	"database/sql"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/queuebox/queuebox/storage/internal/sqlengine"
	"github.com/queuebox/queuebox/storage/internal/sqlfile"
)

// Failure codes of sp_getapplock. A code of 0 or more means that the lock was granted.
const (
	lockBusy      = -1
	lockCancelled = -2
	lockVictim    = -3
)

// appLockTimeout limits how long sp_getapplock waits for a lock. It is short because each waiting
// session occupies a SQL Server worker thread.
const appLockTimeout = time.Second

// lockError holds a failure code from sp_getapplock. Code -999 means an invalid call.
type lockError struct {
	procedure string
	code      int
}

func (e *lockError) Error() string {
	what := "invalid call"
	switch e.code {
	case lockCancelled:
		what = "cancelled"
	case lockVictim:
		what = "deadlock victim"
	}
	return fmt.Sprintf("%s: %s (code %d)", e.procedure, what, e.code)
}

// claimSemaphores ensures that a replica has at most one database session waiting for each queue's
// claim lock (see takeClaimLock). There is one semaphore per queue. A claim acquires the semaphore
// before requesting the lock, and releases the semaphore when the database responds.
type claimSemaphores struct {
	schema  sqlfile.Schema
	byQueue sync.Map // queue id (int64) -> chan struct{}
	created atomic.Int64
}

// maxSemaphores limits the size of claimSemaphores. Each time this many semaphores have been
// created, all are discarded, so that those of deleted queues do not accumulate. Discarding one
// that is in use is safe, because the database lock still serializes claims.
const maxSemaphores = 100_000

func (g *claimSemaphores) of(queueID int64) chan struct{} {
	gate, loaded := g.byQueue.LoadOrStore(queueID, make(chan struct{}, 1))
	if !loaded && g.created.Add(1)%maxSemaphores == 0 {
		g.byQueue.Clear()
	}
	return gate.(chan struct{}) //nolint:forcetypeassert // The map holds only channels.
}

// takeClaimLock acquires the lock that serializes a queue's claims. It is sent in the same batch as
// the first statement of a claim transaction. sp_getapplock reports failure only by a negative
// return code, so the batch uses THROW to stop if the lock was not granted. The number of the
// thrown error is lockErrorBase minus the return code.
const takeClaimLock = `DECLARE @lock_code int = -999;
EXEC @lock_code = sys.sp_getapplock @Resource = @lock_name, @LockMode = 'Exclusive', @LockOwner = 'Transaction',
    @LockTimeout = @lock_timeout;
IF @lock_code < 0
BEGIN
    SET @lock_code = 51000 - @lock_code;
    THROW @lock_code, N'The claim lock was not granted.', 1;
END;`

const lockErrorBase = 51000

// wrap implements sqlengine.Engine.ClaimLock with a transaction-scoped application lock. The lock
// serializes a queue's claims, because concurrent scans that skip locked rows (READPAST) could
// deliver messages out of order.
func (g *claimSemaphores) wrap(tx sqlengine.Querier, queueID int64) sqlengine.Querier {
	// The name need not include the database, because each database has its own application locks.
	return &claimTx{tx: tx, gate: g.of(queueID), name: string(g.schema) + ":claim:" + strconv.FormatInt(queueID, 10)}
}

// claimTx is a transaction whose first statement takes a queue's claim lock.
type claimTx struct {
	tx     sqlengine.Querier
	gate   chan struct{}
	name   string
	locked bool
}

// ExecContext implements sqlengine.Querier.
func (t *claimTx) ExecContext(ctx context.Context, query string, args ...any) (res sql.Result, err error) {
	err = t.run(ctx, args, func(args []any) error {
		res, err = t.tx.ExecContext(ctx, query, args...)
		return err
	})
	return res, err
}

// QueryContext implements sqlengine.Querier. If the claim lock is not granted, the error comes from
// QueryContext, not from Rows.Err. That is because the driver waits for the first result set, which
// the server sends only after the locking statement has run.
func (t *claimTx) QueryContext(ctx context.Context, query string, args ...any) (rows *sql.Rows, err error) {
	err = t.run(ctx, args, func(args []any) error {
		rows, err = t.tx.QueryContext(ctx, query, args...) //nolint:rowserrcheck,sqlclosecheck // The caller reads and closes the rows.
		return err
	})
	return rows, err
}

// run passes args, the arguments of sp_executesql, to send. If the transaction does not yet hold
// the claim lock, run first prepends takeClaimLock to the SQL in args.
func (t *claimTx) run(ctx context.Context, args []any, send func(args []any) error) error {
	if t.locked {
		return send(args)
	}

	// Only one of this replica's sessions may wait in the database for the queue's lock.
	timer := time.NewTimer(appLockTimeout)
	defer timer.Stop()
	select {
	case t.gate <- struct{}{}:
	default:
		select {
		case t.gate <- struct{}{}:
		case <-timer.C:
			return sqlengine.ErrBusy
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	defer func() { <-t.gate }()

	b := batch{text: takeClaimLock, declared: "@lock_name nvarchar(255), @lock_timeout int", params: []any{
		sql.Named("lock_name", t.name),
		sql.Named("lock_timeout", int32(capToDeadline(ctx, appLockTimeout).Milliseconds())),
	}}
	b.add(batchOf(args))
	err := send(b.args())
	t.locked = err == nil

	switch code := lockErrorBase - errorNumber(err); {
	case code >= 0:
		return err
	case code == lockBusy:
		return sqlengine.ErrBusy
	case code == lockCancelled && ctx.Err() != nil:
		return ctx.Err()
	default:
		return &lockError{procedure: "sp_getapplock", code: code}
	}
}

// capToDeadline shortens wait to end before ctx's deadline, so that the database reports a lock
// timeout instead of the request being cancelled.
func capToDeadline(ctx context.Context, wait time.Duration) time.Duration {
	const slack = 200 * time.Millisecond
	if deadline, ok := ctx.Deadline(); ok {
		return max(0, min(wait, time.Until(deadline)-slack))
	}
	return wait
}
