package replica

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/queuebox/queuebox/internal/storeop"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/store"
	"github.com/queuebox/queuebox/server/internal/telemetry/fault"
	"github.com/queuebox/queuebox/storage"
)

// failureMemory is how long a fault outlasts its last failed call, unless a success ends it.
const failureMemory = time.Minute

// watchStorage raises a fault while the database keeps failing enqueues, claims or settlements.
// The caller must call the returned function whenever a claim has delivered a message.
func watchStorage(db *store.DB, faults *fault.Table, now func() time.Time) (delivered func()) {
	watch := func(op storeop.Op, calls string) *failureWatch {
		w := &failureWatch{op: op, calls: calls, faults: faults, now: now}
		db.Watch(op, w.observe)
		return w
	}

	watch(storeop.Enqueue, "enqueues")
	watch(storeop.Settle, "settlements")
	return watch(storeop.Claim, "claims").succeeded
}

// failureWatch maintains the fault of one operation.
type failureWatch struct {
	op     storeop.Op
	calls  string // the operation as a plural noun
	faults *fault.Table
	now    func() time.Time
	// unwritable is when a call last found the disk full or the database read-only.
	unwritable atomic.Pointer[time.Time]
}

func (w *failureWatch) observe(ctx context.Context, err error) {
	switch {
	case err == nil && w.op == storeop.Claim:
		// A claim on an empty queue writes nothing, so only a delivery shows that claims work.
	case err == nil:
		w.succeeded()
	case errors.Is(err, storage.ErrDiskFull):
		w.unwritable.Store(new(w.now()))
		w.failed("Its disk is full. Add space or purge messages.")
	case errors.Is(err, storage.ErrReadOnly):
		w.unwritable.Store(new(w.now()))
		w.failed("It does not accept writes. Make it writable, or connect to the primary.")
	case errors.Is(ctx.Err(), context.Canceled), errors.Is(err, storage.ErrLostRace):
		// The database is not at fault.
	case w.op == storeop.Claim && errors.Is(err, storage.ErrLocked):
		// Claims compete for a queue's locks, and the winner may deliver nothing or be another replica.
	default:
		if reason := api.AsError(err).Reason; reason == api.ReasonInternal || reason == api.ReasonStorageUnavailable {
			w.failed("The replica's log has the error.")
		}
	}
}

// succeeded ends the fault, so that one bad message among healthy traffic raises nothing.
func (w *failureWatch) succeeded() {
	if last := w.unwritable.Load(); last != nil && w.now().Sub(*last) < failureMemory {
		return // a full disk still has room for some writes
	}
	w.faults.Clear(api.CauseStorageFailing, w.calls)
}

// failed raises the fault. The advice is a fixed text, because every tenant can read it.
func (w *failureWatch) failed(advice string) {
	w.faults.Raise(fault.Fault{
		Cause:       api.CauseStorageFailing,
		Subject:     w.calls,
		Description: "The database keeps failing " + w.calls + ". " + advice,
		Command:     "queuebox-server doctor",
		Partial:     w.op == storeop.Enqueue, // failed enqueues explain no backlog
		Grace:       fault.UsualGrace,
		Lasts:       failureMemory,
	})
}
