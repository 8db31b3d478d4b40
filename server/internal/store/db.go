// Package store wraps the database for the rest of the server. It measures every call, divides the
// connections among callers, estimates the database clock and caches lookups.
package store

import (
	"context"
	"fmt"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/queuebox/queuebox/internal/intercept"
	"github.com/queuebox/queuebox/internal/observe"
	"github.com/queuebox/queuebox/server/internal/store/gate"
	"github.com/queuebox/queuebox/storage"
)

// StatementTimeout limits the duration of one storage call.
const StatementTimeout = 10 * time.Second

// ErrStatementTimeout reports that the server's statement timeout expired. It is distinct from
// context.DeadlineExceeded, because the caller's own deadline may not have passed (D3).
var ErrStatementTimeout = fmt.Errorf("%w: statement timed out", storage.ErrUnavailable)

// DB is the store as the server uses it. Every call is measured, waits for its share of the
// connections, and is rejected while the schema is incomplete.
type DB struct {
	storage.Store

	Clock *Clock
	Gate  *gate.Gate

	guard *storeGuard
	life  context.Context //nolint:containedctx // storage calls end with the server, not with their caller
	abort context.CancelFunc
}

// New wraps a store and registers its metrics. now is the local clock.
func New(next storage.Store, registry prometheus.Registerer, now func() time.Time) (*DB, error) {
	measure, err := observe.New(next, registry)
	if err != nil {
		return nil, err
	}
	g := &storeGuard{now: now, measure: measure, gate: gate.New(next.Capabilities())}
	db := &DB{Store: intercept.Wrap(next, g.hook), Gate: g.gate, guard: g}
	g.store = db.Store
	db.Clock = newDBClock(db.Store, now)
	db.life, db.abort = context.WithCancel(context.Background())
	return db, nil
}

// Statement returns the context for one storage call. It ignores the caller's cancellation because
// interrupting a SQL statement closes its database connection.
func (db *DB) Statement(ctx context.Context) (context.Context, context.CancelFunc) {
	call, cancel := context.WithTimeoutCause(context.WithoutCancel(ctx), StatementTimeout, ErrStatementTimeout)
	stop := context.AfterFunc(db.life, cancel)
	return call, func() {
		stop()
		cancel()
	}
}

// Life returns a context that Abort cancels, for storage calls that serve many callers.
func (db *DB) Life() context.Context { return db.life }

// Abort cancels the storage calls in progress and all later ones. It does not close the store.
func (db *DB) Abort() { db.abort() }
