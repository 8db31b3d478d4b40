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

// lockError holds a failure code from sp_getapplock or sp_releaseapplock. If the code reports a
// deadlock, the transaction is still open and the caller must roll it back. Code -999 means an
// invalid call.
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

// claimSemaphores holds one semaphore per queue. A claim holds the semaphore only while it waits in
// sp_getapplock for the lock that serializes the queue's claims. A replica therefore has at most
// one database session waiting for each queue.
type claimSemaphores struct {
	schema  sqlfile.Schema
	byQueue sync.Map // queue id (int64) -> chan struct{}
	created atomic.Int64
}

// maxSemaphores is the number of semaphores at which all are discarded, so that those of deleted
// queues do not accumulate. Discarding one that is in use is safe, because the database lock still
// serializes claims.
const maxSemaphores = 100_000

func (g *claimSemaphores) of(queueID int64) chan struct{} {
	gate, loaded := g.byQueue.LoadOrStore(queueID, make(chan struct{}, 1))
	if !loaded && g.created.Add(1)%maxSemaphores == 0 {
		g.byQueue.Clear()
	}
	return gate.(chan struct{}) //nolint:forcetypeassert // The map holds only channels.
}

// lock implements sqlengine.Engine.ClaimLock with a transaction-scoped application lock. Claims on
// a queue are serialized because concurrent READPAST scans do not preserve order.
func (g *claimSemaphores) lock(ctx context.Context, tx sqlengine.Transaction, queueID int64) error {
	gate := g.of(queueID)
	timer := time.NewTimer(appLockTimeout)
	defer timer.Stop()
	select {
	case gate <- struct{}{}:
	default:
		select {
		case gate <- struct{}{}:
		case <-timer.C:
			return sqlengine.ErrBusy
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	defer func() { <-gate }()
	code, err := call(ctx, tx, "sys.sp_getapplock",
		// Lock names are scoped to the database.
		sql.Named("Resource", string(g.schema)+":claim:"+strconv.FormatInt(queueID, 10)),
		sql.Named("LockMode", "Exclusive"),
		sql.Named("LockOwner", "Transaction"),
		sql.Named("LockTimeout", int32(capToDeadline(ctx, appLockTimeout).Milliseconds())))
	switch {
	case err != nil:
		return fmt.Errorf("sp_getapplock: %w", err)
	case code >= 0:
		return nil
	case code == lockBusy:
		return sqlengine.ErrBusy
	case code == lockCancelled && ctx.Err() != nil:
		return ctx.Err()
	}
	return &lockError{procedure: "sp_getapplock", code: code}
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
