package store

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/queuebox/queuebox/internal/intercept"
	"github.com/queuebox/queuebox/internal/storeop"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/store/gate"
	"github.com/queuebox/queuebox/storage"
)

// schemaRecheck is how long storeGuard rejects calls before it checks the schema again.
const schemaRecheck = 250 * time.Millisecond

// unclaimGrace is how long claims and sweeps stay rejected after the database confirms commits
// again. It lets all replicas first undo their unconfirmed claims, whose leases may have expired.
const unclaimGrace = 3 * time.Second

// storeGuard runs around every storage call of the server.
type storeGuard struct {
	store   storage.Lifecycle // the guarded store
	now     func() time.Time
	measure intercept.Hook
	gate    *gate.Gate
	watches map[storeop.Op]func(context.Context, error)

	// While fault says that the schema is unsupported or incomplete, calls are rejected. During
	// a restore, a write could otherwise succeed before the unique indexes exist, and conflict with
	// the rows that are being loaded. While it says that commits are not confirmed, only claims and
	// sweeps are (C20).
	fault atomic.Pointer[storeFault]
	// diskFailure is the last call that failed for lack of disk space. A full disk does not
	// fail the readiness check, because workers and operators must reach the server to free space.
	diskFailure atomic.Pointer[diskFailure]
}

type storeFault struct {
	err     error
	checked time.Time
	until   time.Time // the fault does not end earlier
}

type diskFailure struct {
	op      storeop.Op
	message string
}

func (g *storeGuard) hook(ctx context.Context, op storeop.Op, call func() error) error {
	err := g.run(ctx, op, call)
	if observe := g.watches[op]; observe != nil {
		observe(ctx, err)
	}
	return err
}

func (g *storeGuard) run(ctx context.Context, op storeop.Op, call func() error) error {
	fault := g.fault.Load()
	gated := !op.Has(storeop.RunsDuringFault)
	if fault != nil && gated && (errors.Is(fault.err, storage.ErrSchema) || op.Has(storeop.TakesExpired)) {
		// CompareAndSwap ensures that only one of several concurrent calls checks the schema again.
		due := g.now().Sub(fault.checked) >= schemaRecheck && g.fault.CompareAndSwap(fault, &storeFault{fault.err, g.now(), fault.until})
		if !due || g.store.Ready(ctx) != nil {
			return fmt.Errorf("%w: %w", storage.ErrUnavailable, fault.err)
		}
	}
	err := g.gate.Do(ctx, op, func() error { return g.measure(ctx, op, call) })
	g.watchDisk(op, err)
	switch {
	case errors.Is(err, storage.ErrSchema) && op != storeop.Listen:
		g.fault.Store(&storeFault{err: err, checked: g.now()})
	case errors.Is(err, storage.ErrNotConfirming) && (fault == nil || !errors.Is(fault.err, storage.ErrSchema)):
		g.fault.Store(&storeFault{err, g.now(), g.now().Add(unclaimGrace)})
	case err == nil && fault != nil && op == storeop.Ready:
		if g.now().Before(fault.until) {
			return fault.err
		}
		g.fault.Store(nil)
	}
	if err != nil && gated {
		return g.explain(ctx, err)
	}
	return err
}

// Watch passes the result of each call of op to observe. It must precede the first storage call.
func (db *DB) Watch(op storeop.Op, observe func(context.Context, error)) {
	if db.guard.watches == nil {
		db.guard.watches = map[storeop.Op]func(context.Context, error){}
	}
	db.guard.watches[op] = observe
}

// Faulty reports whether some or all calls are being rejected.
func (db *DB) Faulty() bool { return db.guard.fault.Load() != nil }

// explain checks whether a schema problem caused the unexpected error err. If so, it returns an
// error that wraps both the schema error and err. It queries the schema instead of inspecting err,
// because databases use many different error codes for missing objects.
func (g *storeGuard) explain(ctx context.Context, err error) error {
	if !errors.Is(err, storage.ErrSchema) && api.AsError(err).Reason != api.ReasonInternal {
		return err
	}
	if cause := g.store.Ready(ctx); errors.Is(cause, storage.ErrSchema) {
		return fmt.Errorf("%w (%w)", cause, err)
	}
	return err
}

// watchDisk records a disk-full error. It clears the record when a later call to Enqueue, or to the
// method that failed, succeeds.
func (g *storeGuard) watchDisk(op storeop.Op, err error) {
	switch last := g.diskFailure.Load(); {
	case errors.Is(err, storage.ErrDiskFull):
		g.diskFailure.Store(&diskFailure{op: op, message: api.AsError(err).Message})
	case err == nil && last != nil && (op == last.op || op == storeop.Enqueue):
		g.diskFailure.CompareAndSwap(last, nil)
	}
}

// DiskWarning describes a full disk, which does not affect readiness. It returns "" if there is no
// such problem. The text is safe to show to any client.
func (db *DB) DiskWarning() string {
	if last := db.guard.diskFailure.Load(); last != nil {
		return "the last " + last.op.String() + " failed: " + last.message
	}
	return ""
}
