package core

import (
	"context"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/storage"
)

// ReadOnly returns the error for a database that rejects writes. detail is logged but not
// shown to clients.
func ReadOnly(detail error) error {
	return &storage.CauseError{
		Cause: "the database is read-only; connect to the primary",
		Err:   fmt.Errorf("%w: %w", storage.ErrReadOnly, detail),
	}
}

// ConnectionLimit returns the error for a connection that was refused because of a limit.
// detail is logged but not shown to clients.
func ConnectionLimit(detail error) error {
	return &storage.CauseError{
		Cause: "the database or its pooler has no free connection; lower --max-conns or raise the connection limit",
		Err:   fmt.Errorf("%w: %w", storage.ErrConnectionLimit, detail),
	}
}

// Cooldown is a flag that clears itself after a period. The zero value is inactive.
type Cooldown struct{ active atomic.Bool }

// Start activates c for the duration d. If c is already active, Start does nothing and returns
// false.
func (c *Cooldown) Start(d time.Duration) bool {
	started := c.active.CompareAndSwap(false, true)
	if started {
		time.AfterFunc(d, func() { c.active.Store(false) })
	}
	return started
}

// Active reports whether c has been started and its period has not yet ended.
func (c *Cooldown) Active() bool { return c.active.Load() }

// Pool describes a driver's pool of connections of type C.
type Pool[C any] struct {
	// Get returns an idle connection or opens a new one.
	Get func(context.Context) (C, error)
	// Size returns the number of idle connections and the number of connections in use.
	Size func() (idle, busy int)
	// Refused reports whether an error from Get means that a connection limit was reached.
	Refused func(error) bool
}

// Acquirer gets connections from a pool. If the database refuses to open another connection, a
// driver's pool returns an error. An Acquirer instead waits until one of the pool's open
// connections becomes idle.
type Acquirer[C any] struct {
	pool    Pool[C]
	log     *slog.Logger
	limited Cooldown // active while the pool should not try to grow
	warned  Cooldown
	turn    chan struct{} // serves waiting callers in arrival order
}

// NewAcquirer returns an Acquirer that logs refused connections to log.
func NewAcquirer[C any](pool Pool[C], log *slog.Logger) *Acquirer[C] {
	return &Acquirer[C]{pool: pool, log: log, turn: make(chan struct{}, 1)}
}

// Acquire returns a connection. It returns a connection limit error only if the pool has no open
// connection to wait for.
func (a *Acquirer[C]) Acquire(ctx context.Context) (conn C, err error) {
	if !a.limited.Active() {
		if conn, err = a.pool.Get(ctx); !a.refused(ctx, err) {
			return conn, err
		}
	}

	select {
	case a.turn <- struct{}{}:
		defer func() { <-a.turn }()
	case <-ctx.Done():
		return conn, ctx.Err()
	}

	// Poll until a connection is idle. If Get is called while none is idle, pgxpool and database/sql
	// try to open a new connection instead of waiting.
	for range (retry.Policy{Delay: time.Millisecond, JitterPercent: 10}).Attempts(ctx) {
		idle, busy := a.pool.Size()
		if idle == 0 && busy > 0 && a.limited.Active() {
			continue
		}
		conn, err = a.pool.Get(ctx)
		if !a.refused(ctx, err) || idle+busy == 0 {
			return conn, err
		}
	}
	return conn, ctx.Err()
}

// refused reports whether err is a connection limit error. If so, it makes Acquire wait for open
// connections, instead of opening new ones, for the next second.
func (a *Acquirer[C]) refused(ctx context.Context, err error) bool {
	if err == nil || !a.pool.Refused(err) {
		return false
	}
	a.limited.Start(time.Second)
	a.Warn(ctx)
	return true
}

// Warn logs, at most once a minute, that the pool could not grow. It logs nothing if no connection
// is open, because Acquire then returns the connection limit error to its caller.
func (a *Acquirer[C]) Warn(ctx context.Context) {
	if idle, busy := a.pool.Size(); idle+busy > 0 && a.warned.Start(time.Minute) {
		a.log.WarnContext(ctx, "the database or its pooler has no free connection; continuing with the open ones; "+
			"lower --max-conns or raise the connection limit", "open", idle+busy)
	}
}
