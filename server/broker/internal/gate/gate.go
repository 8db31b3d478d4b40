// Package gate divides a replica's database connections among kinds of work and among principals.
// See "Database connections" in docs/internals/adr/0021-isolation.md.
package gate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/queuebox/queuebox/internal/share"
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

// ClaimAlone is the method name for a claim statement that serves only one queue.
const ClaimAlone = "ClaimAlone"

// FindUnconfirmed is the method name for [storage.ClaimResult.FindUnconfirmed].
const FindUnconfirmed = "FindUnconfirmed"

// User is the operation for which a call is made. The zero User stands for the server itself: a
// background job, or a batch that serves many principals.
type User struct {
	Principal *auth.Principal
	Action    string
	Class     Class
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
	// only keeps one principal's lookups from filling the reserved connections.
	shared, scans, leases *share.Pool
}

// New returns a Gate for a store. The caller must set Refuse.
func New(caps storage.Capabilities) *Gate {
	n := int64(cmp.Or(caps.Connections, 10))
	shared := max(1, n-max(1, n*3/10))
	return &Gate{
		Wait: 5 * time.Second, singleWriter: !caps.RowLocks,
		shared: share.NewPool(shared), scans: share.NewPool(max(1, min(max(2, n/3), 8, shared-1))), leases: share.NewPool(max(2, n*4/10)),
	}
}

// Do runs call, which invokes the named method of storage.Store, when the User of ctx may take a
// connection. call must not use the Gate again.
func (g *Gate) Do(ctx context.Context, method string, call func() error) error {
	switch method {
	case "Ready", "Now", "Listen", "Notify", "Claim": // Claim passes ClaimAlone if it needs its own connection
		return call()
	case "Maintain": // runs short statements and sleeps between them
		return call()
	case "Enqueue", "Renew", "Settle", "Cancel", "Revoke", "PutRecord", "Ingest":
		if g.singleWriter { // concurrent writes share one connection and one commit
			return call()
		}
	}
	u := From(ctx)
	owner := u.Owner()
	background := u.Class == 0
	reserved := mayUseReserve(u.Class, method)
	switch {
	case isScan(u.Class, method):
		if background {
			owner = "(server)" // must not take every unit, as share.Everyone could
		}
		// A principal's scan must not use up the share that its enqueues and claims need.
		return g.hold(ctx, g.scans, owner, func() error {
			if abandoned(u, method) {
				return fmt.Errorf("%w: the caller left while the call waited for a connection", storage.ErrUnavailable)
			}
			return g.hold(ctx, g.shared, share.Everyone, call)
		})
	case reserved && owner != share.Everyone:
		return g.hold(ctx, g.leases, owner, call)
	case reserved, background && g.singleWriter: // a job that waits for the writer holds no connection
		return call()
	default:
		return g.hold(ctx, g.shared, owner, call)
	}
}

func mayUseReserve(class Class, method string) bool {
	switch method {
	case "Renew", "Settle", "CheckClaims":
		return class == Lease || class == 0
	case "GetQueue", "GetMessage":
		return class == Lease
	default:
		return false
	}
}

// abandoned reports whether nobody needs the result of a scan. Counts can have other callers.
func abandoned(u User, method string) bool {
	select {
	case <-u.Abandoned:
		return u.Class == Scan && slices.Contains([]string{"ListMessages", "SampleQueue", "Purge", "Redrive", "Reschedule"}, method)
	default:
		return false
	}
}

func isScan(class Class, method string) bool {
	switch method {
	case "ListMessages", "QueueStats", FindUnconfirmed:
		return true
	case "GetQueue", "GetQueueByID", "LiveStats": // enqueues wait for the same results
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
	defer pool.Release(owner, 1)
	return call()
}
