// Package gate divides a replica's database connections among kinds of work and among principals.
// See "Database connections" in docs/internals/adr/0021-isolation.md.
package gate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/queuebox/queuebox/internal/share"
	"github.com/queuebox/queuebox/internal/storeop"
	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/storage"
)

// Class determines which connections the storage calls of an operation may use.
type Class uint8

const (
	// Lease is the class of renewals and settlements, which may use the reserved connections.
	Lease Class = iota + 1
	// General is the class of operations whose cost does not grow with the size of a queue.
	General
	// Scan is the class of inspection and bulk operations. Only a few run at once, because each can
	// keep one of the database's processors busy.
	Scan
)

// User is the operation for which a call is made. The zero User stands for the server itself: a
// background job, or a batch that serves many principals.
type User struct {
	Principal *auth.Principal
	// Action names the operation in the audit log.
	Action string
	Class  Class
	// HoldsClaims is set for a worker's renewals, settlements and streams, even after Unreserved.
	HoldsClaims bool
	// Abandoned, if not nil, is closed when the caller no longer waits for the result.
	Abandoned <-chan struct{}
}

type userKey struct{}

// With returns a context whose calls count toward the shares of u.
func With(ctx context.Context, u User) context.Context { return context.WithValue(ctx, userKey{}, u) }

// From returns the User of ctx.
func From(ctx context.Context) User {
	u, _ := ctx.Value(userKey{}).(User)
	return u
}

// Owner returns the name under which u's use of shared resources is accounted.
func (u User) Owner() string { return u.Principal.Owner() }

// Unreserved returns u without the right to reserved connections.
func (u User) Unreserved() User {
	u.Class = General
	return u
}

// Gate limits concurrent storage calls. It is safe for concurrent use.
type Gate struct {
	// Wait is how long a principal's call waits for its share.
	Wait time.Duration
	// Refuse returns the error for a call that has waited that long.
	Refuse func(context.Context) error

	singleWriter bool
	// shared holds the connections that are not reserved. A scan takes a unit of scans first. leases
	// only keeps one principal's statements from filling the reserved connections.
	shared, scans, leases *share.Pool
}

// New returns a Gate for a store. The caller must set Refuse.
func New(caps storage.Capabilities) *Gate {
	n := int64(cmp.Or(caps.Connections, 10))
	shared := max(1, n-max(1, n*3/10))
	// One more scan may run than one caller may start, if that leaves a connection for other work.
	scans := min(max(3, n/3), max(2, n/2), 8)
	allScans := max(1, min(scans+1, shared-1))
	return &Gate{
		Wait:         5 * time.Second,
		singleWriter: !caps.RowLocks,
		// Even in the smallest pool, a principal's scan must not stop its own claims.
		shared: share.NewTurns(share.Turns{Total: shared, Each: max(2, shared-1), Everyone: shared}),
		scans:  share.NewTurns(share.Turns{Total: allScans, Each: max(1, allScans-1), Everyone: scans}),
		leases: share.NewPool(max(2, n*4/10)),
	}
}

// Do runs call, which performs op, when the User of ctx may take a connection. call must not use
// the Gate again.
func (g *Gate) Do(ctx context.Context, op storeop.Op, call func() error) error {
	if op.Has(storeop.Ungated) || (g.singleWriter && op.Has(storeop.SharesCommit)) {
		return call()
	}

	u := From(ctx)
	owner := u.Owner()
	background := u.Class == 0
	reserved := mayUseReserve(u.Class, op)
	switch {
	case isScan(u.Class, op):
		scanner := owner
		if background {
			scanner = "(server)" // must not queue behind the callers of a server without authentication
		}
		return g.hold(ctx, g.scans, scanner, func() error {
			if abandoned(u, op) {
				return fmt.Errorf("%w: the caller left while the call waited for a connection", storage.ErrUnavailable)
			}
			return g.hold(ctx, g.shared, owner, call)
		})
	case reserved && owner != share.Everyone:
		// A principal that has its part of the reserve may still use an idle connection.
		for _, pool := range []*share.Pool{g.leases, g.shared} {
			if pool.TryAcquire(owner, 1) {
				return run(pool, owner, call)
			}
		}
		return g.hold(ctx, g.leases, owner, call)
	case reserved, background && g.singleWriter: // a job that waits for the writer holds no connection
		return call()
	default:
		return g.hold(ctx, g.shared, owner, call)
	}
}

func mayUseReserve(class Class, op storeop.Op) bool {
	switch {
	case op.Has(storeop.ActsOnLease):
		return class == Lease || class == 0
	case op.Has(storeop.LeaseLookup):
		return class == Lease
	default:
		return false
	}
}

// abandoned reports whether nobody needs the result of a scan. Counts can have other callers.
func abandoned(u User, op storeop.Op) bool {
	select {
	case <-u.Abandoned:
		return u.Class == Scan && op.Has(storeop.Abandonable)
	default:
		return false
	}
}

func isScan(class Class, op storeop.Op) bool {
	switch {
	case op.Has(storeop.AlwaysScan):
		return true
	case op.Has(storeop.NeverScan):
		return false
	default:
		return class == Scan
	}
}

var errWaited = errors.New("waited too long")

func (g *Gate) hold(ctx context.Context, pool *share.Pool, owner string, call func() error) error {
	if !pool.TryAcquire(owner, 1) {
		wait := ctx
		if From(ctx).Principal != nil && owner != share.Everyone {
			var cancel context.CancelFunc
			wait, cancel = context.WithTimeoutCause(ctx, g.Wait, errWaited)
			defer cancel()
		}
		if pool.Acquire(wait, owner, 1) != nil {
			// An owner that holds nothing is not the cause of the shortage.
			if held, _ := pool.Held(owner); held > 0 && errors.Is(context.Cause(wait), errWaited) {
				return g.Refuse(ctx)
			}
			return fmt.Errorf("%w: no database connection is free: %w", storage.ErrUnavailable, context.Cause(wait))
		}
	}
	return run(pool, owner, call)
}

// run runs call, and then returns the unit that the owner took for it.
func run(pool *share.Pool, owner string, call func() error) error {
	defer pool.Release(owner, 1)
	return call()
}
